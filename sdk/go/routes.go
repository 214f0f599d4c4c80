package concur

import (
	"cmp"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"concur/adminpb"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// unbounded is the end of a range that includes all later keys. It is also the first key.
const unbounded = "\x00"

// A routeMap has the shards of each prefix of a keyspace. tests/sdk/routing.json has the vectors that all clients share.
type routeMap map[string][]string

// versionedRoutes are the routes in one node's copy of the directory.
type versionedRoutes struct {
	routeMap
	// version has the directory's history and its version.
	version []uint64
	// isStale is true unless a quorum of the directory has confirmed them.
	isStale bool
	// shards has each shard's location at requestedAt.
	shards      map[string]*adminpb.LocateResponse
	requestedAt time.Time
	// parents has the shard from which a growth has given each child its keys, and formerShards has all those parents.
	parents      map[string]string
	formerShards map[string]bool
}

// addFormerShards records the shards that a route had before each of its growths, oldest first.
func (r *versionedRoutes) addFormerShards(prefix string, generations [][]string) {
	children := r.routeMap[prefix]
	for _, parents := range slices.Backward(generations) {
		for index := 0; index < len(children) && len(parents) > 0; index++ {
			parent := parents[index%len(parents)]
			r.parents[children[index]] = parent
			r.formerShards[parent] = true
		}
		children = parents
	}
}

// ancestry returns the shards that have had this one's keys, from itself to the oldest.
func (r *versionedRoutes) ancestry(shard string) (names []string) {
	for ; shard != ""; shard = r.parents[shard] {
		names = append(names, shard)
	}
	return names
}

// origin returns a shard's oldest ancestor, which a growth does not change.
func (r *versionedRoutes) origin(shard string) string {
	names := r.ancestry(shard)
	return names[len(names)-1]
}

// origins replaces the shards of a split with their oldest ancestors.
func (r *versionedRoutes) origins(spans map[string]span) map[string]span {
	replaced := map[string]span{}
	for shard, keys := range spans {
		replaced[r.origin(shard)] = keys
	}
	return replaced
}

// splitOverChildren is like split, for the children of a former shard. They may be former shards too.
func (r *versionedRoutes) splitOverChildren(whole span, parent string) map[string]span {
	spans := map[string]span{}
	for shard, keys := range r.split(whole) {
		names := r.ancestry(shard)
		if index := slices.Index(names, parent); index > 0 {
			spans[names[index-1]] = keys
		}
	}
	return spans
}

// splitByCursor is like split, for the shards from which a watch resumes: each one's latest ancestor in the cursor, or else its oldest.
func (r *versionedRoutes) splitByCursor(whole span, cursor watchCursor) map[string]span {
	spans := map[string]span{}
	for shard, keys := range r.split(whole) {
		for cursor[shard].revision == 0 && r.parents[shard] != "" {
			shard = r.parents[shard]
		}
		spans[shard] = keys
	}
	return spans
}

// knowsShard reports whether a route has or had the shard.
func (r *versionedRoutes) knowsShard(name string) bool {
	return r.formerShards[name] || r.hasShard(name)
}

// sharesRoute reports whether both have the same route, with any number of shards.
func (r *versionedRoutes) sharesRoute(other *versionedRoutes) bool {
	for _, shards := range r.routeMap {
		if slices.ContainsFunc(r.ancestry(shards[0]), other.knowsShard) {
			return true
		}
	}
	return false
}

// A span is a range of keys, or one key if its end is empty.
type span struct{ key, end string }

func spanOf(op clientv3.Op) span { return span{string(op.KeyBytes()), string(op.RangeBytes())} }

// split returns the shards that may have keys of a span. Each gets only bounds within its own route.
func (m routeMap) split(whole span) map[string]span {
	spans := map[string]span{}
	for prefix, shards := range m {
		clipped, overlaps := whole.clip(prefix)
		if !overlaps {
			continue
		}
		if hashed, isShared := clipped.hashedBytes(); isShared {
			shards = shards[crc32.ChecksumIEEE([]byte(hashed))%uint32(len(shards)):][:1]
		}
		for _, shard := range shards {
			spans[shard] = clipped
		}
	}
	return spans
}

// covers reports whether a span is within one route, so that no new route can matter.
func (m routeMap) covers(whole span) bool {
	for prefix := range m {
		if clipped, overlaps := whole.clip(prefix); overlaps && clipped == whole {
			return true
		}
	}
	return false
}

func (m routeMap) isWithinShard(whole span, name string) bool {
	spans := m.split(whole)
	return len(spans) == 1 && spans[name] == whole
}

func (m routeMap) hasShard(name string) bool {
	for _, shards := range m {
		if slices.Contains(shards, name) {
			return true
		}
	}
	return false
}

func (s span) contains(key string) bool {
	if s.end == "" {
		return key == s.key
	}
	return s.key <= key && (s.end == unbounded || key < s.end)
}

func (s span) overlaps(other span) bool { return s.contains(other.key) || other.contains(s.key) }

func (s span) clip(prefix string) (clipped span, overlaps bool) {
	if s.end == "" {
		return s, strings.HasPrefix(s.key, prefix)
	}
	s.key = max(s.key, prefix, unbounded)
	if end := clientv3.GetPrefixRangeEnd(prefix); s.end == unbounded || end != unbounded && end < s.end {
		s.end = end
	}
	return s, s.end == unbounded || s.key < s.end
}

// hashedBytes returns the bytes that choose the first key's shard, and whether all keys of the span share them.
func (s span) hashedBytes() (hashed string, isShared bool) {
	_, rest, _ := strings.Cut(s.key, "{")
	tag, suffix, isClosed := strings.Cut(rest, "}")
	if !isClosed {
		tag = ""
	}
	isWithinTag := tag != "" && s.end != unbounded && s.end <= clientv3.GetPrefixRangeEnd(strings.TrimSuffix(s.key, suffix))
	return cmp.Or(tag, s.key), s.end == "" || isWithinTag
}

// restrict returns an operation for the span's keys.
func (s span) restrict(op clientv3.Op) clientv3.Op {
	op.WithKeyBytes([]byte(s.key))
	op.WithRangeBytes([]byte(s.end))
	return op
}
