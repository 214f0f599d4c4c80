package concur

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
)

var cursorEntry = regexp.MustCompile(`^([^=]+)=([1-9][0-9]{0,17})(?:\+([0-9]{1,9}))?$`)

// A watchCursor has a watch's position in each shard.
type watchCursor map[string]position

// A position is the next revision that a watch needs from a shard, and how many of its events have been delivered.
type position struct {
	revision       int64
	deliveredCount int
}

func parseCursor(text string) (watchCursor, error) {
	cursor := watchCursor{}
	if text == "" {
		return cursor, nil
	}
	for entry := range strings.SplitSeq(text, ",") {
		match := cursorEntry.FindStringSubmatch(entry)
		if match == nil || cursor[match[1]].revision != 0 {
			return nil, rejectf(codes.InvalidArgument, "concur: the cursor is damaged; pass it on unmodified")
		}
		revision, _ := strconv.ParseInt(match[2], 10, 64)
		count, _ := strconv.Atoi(match[3])
		cursor[match[1]] = position{revision, count}
	}
	return cursor, nil
}

func (c watchCursor) String() string {
	entries := slices.Sorted(maps.Keys(c))
	for index, shard := range entries {
		entries[index] = strings.TrimSuffix(fmt.Sprintf("%s=%d+%d", shard, c[shard].revision, c[shard].deliveredCount), "+0")
	}
	return strings.Join(entries, ",")
}
