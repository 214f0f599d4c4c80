package concur

import (
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"concur/txnpb"
)

// A trackedPart turns a function's reads in one store into conditions, which hold only if every read would still give the same result.
type trackedPart struct {
	*partState
	counts []*txnpb.KeyCount
	// singleKeys has the result of each read of one key.
	singleKeys map[string][]*mvccpb.KeyValue
	writes     map[string]bufferedWrite
}

// A bufferedWrite is a put or a deletion of one key.
type bufferedWrite struct {
	op clientv3.Op
	// lease repeats the put's, which clientv3 does not export.
	lease clientv3.LeaseID
	// ttlSeconds is 0 unless the put creates a private lease.
	ttlSeconds int64
}

func newTrackedPart(p *partState) *trackedPart {
	p.mayLackScope = true
	return &trackedPart{partState: p, singleKeys: map[string][]*mvccpb.KeyValue{}, writes: map[string]bufferedWrite{}}
}

// knows reports whether a span needs no request.
func (p *trackedPart) knows(s span) bool {
	_, isRead := p.singleKeys[s.key]
	_, isWritten := p.writes[s.key]
	return s.end == "" && (isRead || isWritten)
}

// query returns the request that finds a span's first keys despite the buffered deletions.
func (p *trackedPart) query(s span, options readOptions) *pb.RangeRequest {
	limit := options.limit
	for key, write := range p.writes {
		if limit > 0 && write.op.IsDelete() && s.contains(key) {
			limit++
		}
	}
	return &pb.RangeRequest{Key: []byte(s.key), RangeEnd: []byte(s.end), Limit: limit, KeysOnly: options.isKeysOnly}
}

// record takes the response to a query, or nil for a known key. It returns the keys that the function sees.
func (p *trackedPart) record(s span, response *pb.RangeResponse) (visible []LeasedEntry) {
	kvs := response.GetKvs()
	switch {
	case response == nil:
		kvs = p.singleKeys[s.key]
	case s.end == "":
		p.singleKeys[s.key] = kvs
		if len(kvs) == 0 {
			p.requireKey(s.key, 0)
		} else {
			p.requireKey(s.key, kvs[0].ModRevision)
		}
	default:
		// The keys beyond a limit have not been read, and may change.
		if response.More && len(kvs) > 0 {
			s.end = string(kvs[len(kvs)-1].Key) + "\x00"
		}
		p.requireRange(s, response)
	}

	for _, kv := range kvs {
		if _, isWritten := p.writes[string(kv.Key)]; !isWritten {
			lease := clientv3.LeaseID(kv.Lease)
			visible = append(visible, LeasedEntry{Key: string(kv.Key), Value: string(kv.Value), Lease: lease, store: p.Store})
		}
	}
	for key, write := range p.writes {
		if write.op.IsPut() && s.contains(key) {
			value, ttl := string(write.op.ValueBytes()), time.Duration(write.ttlSeconds)*time.Second
			visible = append(visible, LeasedEntry{Key: key, Value: value, Lease: write.lease, TTL: ttl, store: p.Store})
		}
	}
	return visible
}

func (p *trackedPart) requireKey(key string, revision int64) {
	p.If = append(p.If, clientv3.Compare(clientv3.ModRevision(key), "=", revision))
}

// requireRange requires that the range has as many keys as before, and that none is newer than the read.
func (p *trackedPart) requireRange(s span, response *pb.RangeResponse) {
	condition := clientv3.Compare(clientv3.ModRevision(s.key), "<", response.Header.GetRevision()+1)
	if p.firstTicket.isPerKey {
		// Revisions of different keys do not compare. The range's own condition is always true, and only carries the count.
		condition = clientv3.Compare(clientv3.Version(s.key), ">", -1)
		for _, kv := range response.Kvs {
			p.requireKey(string(kv.Key), kv.ModRevision)
		}
	}

	p.counts = append(p.counts, &txnpb.KeyCount{Condition: uint32(len(p.If)), Count: uint64(len(response.Kvs))})
	p.If = append(p.If, condition.WithRange(s.end))
}

func (p *trackedPart) finish(keepsWrites bool) *partState {
	p.guard = &txnpb.Guard{Ticket: p.firstTicket.text, Counts: p.counts}
	if keepsWrites {
		for index, key := range slices.Sorted(maps.Keys(p.writes)) {
			write := p.writes[key]
			p.Then = append(p.Then, write.op)
			if write.ttlSeconds > 0 {
				p.guard.Ttls = append(p.guard.Ttls, &txnpb.PutTtl{Operation: uint32(index), TtlS: write.ttlSeconds})
			}
		}
	}
	p.request, _ = recordRequest(p.Part)
	return p.partState
}
