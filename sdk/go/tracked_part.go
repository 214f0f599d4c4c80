package concur

import (
	"maps"
	"slices"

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
	writes     map[string]clientv3.Op
}

func newTrackedPart(p *partState) *trackedPart {
	p.mayLackScope = true
	return &trackedPart{partState: p, singleKeys: map[string][]*mvccpb.KeyValue{}, writes: map[string]clientv3.Op{}}
}

// knows reports whether a span needs no request.
func (p *trackedPart) knows(s span) bool {
	_, isRead := p.singleKeys[s.key]
	_, isWritten := p.writes[s.key]
	return s.end == "" && (isRead || isWritten)
}

// query returns the request that finds a span's first keys despite the buffered deletions.
func (p *trackedPart) query(s span, limit int64) *pb.RangeRequest {
	for key, write := range p.writes {
		if limit > 0 && write.IsDelete() && s.contains(key) {
			limit++
		}
	}
	return &pb.RangeRequest{Key: []byte(s.key), RangeEnd: []byte(s.end), Limit: limit}
}

// record takes the response to a query, or nil for a known key. It adds the keys that the function sees to visible.
func (p *trackedPart) record(s span, response *pb.RangeResponse, visible map[string]string) {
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
			visible[string(kv.Key)] = string(kv.Value)
		}
	}
	for key, write := range p.writes {
		if write.IsPut() && s.contains(key) {
			visible[key] = string(write.ValueBytes())
		}
	}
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
	if keepsWrites {
		for _, key := range slices.Sorted(maps.Keys(p.writes)) {
			p.Then = append(p.Then, p.writes[key])
		}
	}
	p.request, _ = recordRequest(p.Part)
	p.guard = &txnpb.Guard{Ticket: p.firstTicket.text, Counts: p.counts}
	return p.partState
}
