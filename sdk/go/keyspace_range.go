package concur

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strconv"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
)

// firstShardPageKeys is the size of each shard's first page, if pages grow. It keeps every shard from sending as many keys as a large limit.
const firstShardPageKeys = 256

// revalidateHeader makes a range return the revision that it names, if the keys have not changed since.
const revalidateHeader = "concur-revalidate"

// A RangeResult has a keyspace's keys in key order. Their revisions are their shards'.
type RangeResult struct {
	Kvs []*mvccpb.KeyValue
	// Count includes the keys beyond the limit, and More reports whether there are any.
	Count int64
	More  bool
	// Cursor lets [Keyspace.ResumeWatch] continue from this read.
	Cursor string
}

// Get reads a key or a range. A [Strong] read is atomic. At a weaker level, each shard is read at its own instant.
// Across shards, a second round of requests confirms a strong read. If the range has changed meanwhile, [Keyspace.GetAtomic] repeats it.
//
// Shards share no revision, so options with revisions are rejected, as is any order but the keys'.
func (k *Keyspace) Get(ctx context.Context, key string, options ...clientv3.OpOption) (*RangeResult, error) {
	return k.followGrowth(ctx, func() (*RangeResult, error) { return k.getOnce(ctx, key, options) })
}

func (k *Keyspace) getOnce(ctx context.Context, key string, options []clientv3.OpOption) (*RangeResult, error) {
	op := clientv3.OpGet(key, options...)
	pages, err := k.readFirstPage(ctx, op, pageSize{grows: op.Limit() > 0})
	if err != nil {
		return nil, err
	}
	if level := levelOf(ctx); level == Strong || level == "" && !op.IsSerializable() {
		isSnapshot, err := k.isSnapshot(ctx, op, pages)
		if err != nil {
			return nil, err
		}
		if !isSnapshot {
			return k.GetAtomic(ctx, key, options...)
		}
	}

	result := &RangeResult{Count: pages.Count, Cursor: pages.Cursor}
	for !pages.IsDone() {
		page, err := pages.Next(ctx)
		if err != nil {
			return nil, err
		}
		result.Kvs = append(result.Kvs, page...)
	}
	result.More = int64(len(result.Kvs)) < result.Count && !op.IsCountOnly()
	return result, nil
}

// GetAtomic is like [Keyspace.Get], but always locks the shards, in a [Keyspace.Txn].
func (k *Keyspace) GetAtomic(ctx context.Context, key string, options ...clientv3.OpOption) (*RangeResult, error) {
	result, err := k.Txn(ctx, nil, clientv3.OpGet(key, options...))
	if err != nil {
		return nil, err
	}
	return result.Reads[0], nil
}

// Pages reads a range of any size, in each shard at its own instant, with the options of [Keyspace.Get].
// With a pageKeys of 0, the pages grow to some megabytes. Otherwise each request asks a shard for that many keys, so a page can be larger.
func (k *Keyspace) Pages(ctx context.Context, pageKeys int64, key string, options ...clientv3.OpOption) (*Pages, error) {
	if pageKeys < 0 {
		return nil, rejectf(codes.InvalidArgument, "concur: pageKeys is %d, but must be at least 0", pageKeys)
	}
	size := pageSize{keys: pageKeys, grows: pageKeys == 0}
	return k.followGrowth(ctx, func() (*Pages, error) { return k.readFirstPage(ctx, clientv3.OpGet(key, options...), size) })
}

// A pageSize says how many keys a request asks of a shard. The zero value asks for all.
type pageSize struct {
	keys  int64
	grows bool
}

// Pages reads a range for one goroutine. Each shard stays at the revision of its first page.
type Pages struct {
	// Count and Cursor are as in [RangeResult].
	Count  int64
	Cursor string

	query         rangeQuery
	size          pageSize
	splits        []map[string]span
	shards        []*shardPages
	returnedCount int64
	histories     *shardHistories
}

type shardPages struct {
	client *clientv3.Client
	// keys is the shard's share of the whole range.
	keys span
	// next is the next request, if hasMore is true.
	next    clientv3.Op
	hasMore bool
	buffer  []*mvccpb.KeyValue
	// lastPage is from the latest response.
	lastPage []*mvccpb.KeyValue
	// count and revision are from the first response.
	count, revision int64
}

// IsDone reports whether all pages have been returned.
func (p *Pages) IsDone() bool {
	return p.query.Limit > 0 && p.returnedCount == p.query.Limit ||
		!slices.ContainsFunc(p.shards, func(s *shardPages) bool { return s.hasMore || len(s.buffer) > 0 })
}

// Next returns the next keys in order, and none at the end. After an error it can be called again.
func (p *Pages) Next(ctx context.Context) (page []*mvccpb.KeyValue, err error) {
	if p.IsDone() {
		return nil, nil
	}
	// Another member may serve this page, and must have the first page's revision.
	if err := p.refill(WithLevel(ctx, Strong)); err != nil {
		return nil, err
	}
	// No unread key precedes the bound.
	var bound *mvccpb.KeyValue
	for _, s := range p.shards {
		if s.hasMore && (bound == nil || p.query.compare(s.buffer[len(s.buffer)-1], bound) < 0) {
			bound = s.buffer[len(s.buffer)-1]
		}
	}
	for _, s := range p.shards {
		for len(s.buffer) > 0 && (bound == nil || p.query.compare(s.buffer[0], bound) <= 0) {
			page, s.buffer = append(page, s.buffer[0]), s.buffer[1:]
		}
	}
	page = p.query.sortAndLimit(page, p.returnedCount)
	p.returnedCount += int64(len(page))
	return page, nil
}

func (k *Keyspace) readFirstPage(ctx context.Context, op clientv3.Op, size pageSize) (*Pages, error) {
	query, err := newRangeQuery(op)
	if err != nil {
		return nil, err
	}
	splits, err := k.split(ctx, spanOf(op))
	if err != nil {
		return nil, err
	}
	names := slices.Collect(maps.Keys(splits[0]))
	clients, err := k.openAll(ctx, names)
	if err != nil {
		return nil, err
	}
	p, cursor := &Pages{query: query, size: size, splits: splits, histories: new(shardHistories)}, watchCursor{}
	for index, name := range names {
		p.shards = append(p.shards, &shardPages{client: clients[index], keys: splits[0][name], next: splits[0][name].restrict(op), hasMore: true})
	}
	if err := p.refill(ctx); err != nil {
		return nil, err
	}
	for index, s := range p.shards {
		p.Count += s.count
		cursor[names[index]] = position{revision: s.revision + 1}
	}
	p.Cursor = cursor.format(p.histories)
	return p, nil
}

// isSnapshot reports whether the shards' revisions show the range at one instant. The Rust module concur_kv::keyspace has the argument.
func (k *Keyspace) isSnapshot(ctx context.Context, op clientv3.Op, p *Pages) (bool, error) {
	if len(p.shards) > 1 {
		var hasChanged atomic.Bool
		err := forEachInRound(p.histories.attach(ctx), len(p.shards), len(p.shards), func(ctx context.Context, index int) error {
			s := p.shards[index]
			ctx = metadata.AppendToOutgoingContext(ctx, revalidateHeader, strconv.FormatInt(s.revision, 10))
			// A member that ignores the header then sends no keys.
			response, err := s.client.Get(WithLevel(ctx, Strong), s.keys.key, clientv3.WithRange(s.keys.end), clientv3.WithCountOnly())
			if err == nil && response.Header.GetRevision() != s.revision {
				hasChanged.Store(true)
			}
			return err
		})
		if err != nil || hasChanged.Load() {
			return false, err
		}
	}
	return k.isCurrentSplit(ctx, p.splits, spanOf(op))
}

// refill reads the shards from whose last page keys were taken. Refilling only the empty buffers would cost a round for each shard.
func (p *Pages) refill(ctx context.Context) error {
	var shards []*shardPages
	for _, s := range p.shards {
		if s.hasMore && len(s.buffer) < max(len(s.lastPage), 1) {
			shards = append(shards, s)
		}
	}
	if len(shards) == 0 {
		return nil
	}

	bytesMax, send := roundBytes/int64(len(shards)), forEachInRound
	for _, s := range shards {
		clientv3.WithLimit(p.chooseLimit(s, bytesMax))(&s.next)
		if s.next.Limit() > firstShardPageKeys {
			// The responses may not fit into a batch.
			send = forEach
		}
	}
	if p.size.grows {
		ctx = withPageBytes(ctx, bytesMax)
	}

	return send(p.histories.attach(ctx), len(shards), len(shards), func(ctx context.Context, index int) error {
		s := shards[index]
		response, err := s.client.Do(ctx, s.next)
		if err != nil {
			return err
		}
		page := response.Get()
		s.lastPage = page.Kvs
		if s.revision == 0 {
			s.count, s.revision = page.Count, page.Header.GetRevision()
			clientv3.WithRev(s.revision)(&s.next)
		}
		if s.buffer, s.hasMore = append(s.buffer, page.Kvs...), page.More && len(page.Kvs) > 0; !s.hasMore {
			return nil
		}
		if last := slices.Clone(page.Kvs[len(page.Kvs)-1].Key); p.query.SortOrder == pb.RangeRequest_DESCEND {
			s.next.WithRangeBytes(last)
		} else {
			s.next.WithKeyBytes(append(last, 0))
		}
		return nil
	})
}

func (p *Pages) chooseLimit(s *shardPages, bytesMax int64) int64 {
	if !p.size.grows {
		return p.size.keys
	}
	limit := int64(firstShardPageKeys)
	if len(s.lastPage) > 0 {
		limit = nextPageKeys(s.lastPage, bytesMax)
	}
	if p.query.Limit > 0 {
		return min(limit, p.query.Limit-p.returnedCount)
	}
	return limit
}

// A rangeQuery is a read whose results from several shards can be merged.
type rangeQuery struct{ *pb.RangeRequest }

func newRangeQuery(op clientv3.Op) (rangeQuery, error) {
	request, _ := recordRequest(Part{Then: []clientv3.Op{op}})
	q := rangeQuery{request.Success[0].GetRequestRange()}
	if !q.isInKeyOrder() {
		return q, rejectf(codes.InvalidArgument, "concur: a keyspace is read in key order and without revisions; use Keyspace.Shard for those")
	}
	return q, nil
}

// isInKeyOrder reports whether the read sorts by key, and names no revision.
func (q rangeQuery) isInKeyOrder() bool {
	return q.SortTarget == pb.RangeRequest_KEY && q.Revision|q.MinModRevision|q.MaxModRevision|q.MinCreateRevision|q.MaxCreateRevision == 0
}

func (q rangeQuery) compare(a, b *mvccpb.KeyValue) int {
	if q.SortOrder == pb.RangeRequest_DESCEND {
		a, b = b, a
	}
	return bytes.Compare(a.Key, b.Key)
}

func (q rangeQuery) sortAndLimit(kvs []*mvccpb.KeyValue, returnedCount int64) []*mvccpb.KeyValue {
	slices.SortFunc(kvs, q.compare)
	if q.Limit > 0 {
		return kvs[:min(int64(len(kvs)), q.Limit-returnedCount)]
	}
	return kvs
}
