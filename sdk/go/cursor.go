package concur

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
)

// A 0 before the count marks a named history, which follows unless it is 0. Earlier releases can therefore read most cursors.
var cursorEntry = regexp.MustCompile(`^([^=]+)=([1-9][0-9]{0,17})(?:\+0([0-9]{1,9})(?:@([0-9]{1,19}))?|\+([0-9]{1,9}))?$`)

// A watchCursor has a watch's position in each shard.
type watchCursor map[string]position

// A position is the next revision that a watch needs from a shard, and how many of its events have been delivered.
type position struct {
	revision       int64
	deliveredCount int
}

func parseCursor(text string) (watchCursor, *shardHistories, error) {
	cursor, histories := watchCursor{}, new(shardHistories)
	if text == "" {
		return cursor, histories, nil
	}
	for entry := range strings.SplitSeq(text, ",") {
		match := cursorEntry.FindStringSubmatch(entry)
		if match == nil || cursor[match[1]].revision != 0 {
			return nil, nil, rejectf(codes.InvalidArgument, "concur: the cursor is damaged; pass it on unmodified")
		}
		revision, _ := strconv.ParseInt(match[2], 10, 64)
		count, _ := strconv.Atoi(cmp.Or(match[3], match[5]))
		cursor[match[1]] = position{revision, count}
		if match[3] != "" {
			histories.byShard.Store(match[1], cmp.Or(match[4], "0"))
		}
	}
	return cursor, histories, nil
}

func (c watchCursor) format(histories *shardHistories) string {
	entries := slices.Sorted(maps.Keys(c))
	for index, shard := range entries {
		suffix := strings.TrimSuffix(fmt.Sprintf("+%d", c[shard].deliveredCount), "+0")
		if history, isNamed := histories.byShard.Load(shard); isNamed {
			suffix = strings.TrimSuffix(fmt.Sprintf("+0%d@%s", c[shard].deliveredCount, history), "@0")
		}
		entries[index] = fmt.Sprintf("%s=%d%s", shard, c[shard].revision, suffix)
	}
	return strings.Join(entries, ",")
}
