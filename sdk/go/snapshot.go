package concur

// This file makes the large reads of a snapshot, after its locks are released.

import (
	"cmp"
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// completeSnapshot makes the reads that Lock has omitted. The context must have recorded the stores' histories.
func completeSnapshot(ctx context.Context, parts []*partState) error {
	return forEach(ctx, len(parts), len(parts), func(ctx context.Context, index int) error {
		p := parts[index]
		for p.lacksReads() {
			read, err := p.readPages(ctx, p.request.Success[len(p.result.Reads)].GetRequestRange())
			if err != nil {
				return err
			}
			p.result.Reads = append(p.result.Reads, read)
		}
		return nil
	})
}

func (p *partState) readPages(ctx context.Context, query *pb.RangeRequest) (whole *pb.RangeResponse, _ error) {
	next := proto.CloneOf(query)
	next.Revision, next.Serializable = p.result.Revision, false
	isPaged := rangeQuery{query}.isInKeyOrder()
	if isPaged {
		ctx = withPageBytes(ctx, roundBytes)
	}

	for pageKeys := int64(firstPageKeys); ; {
		if isPaged && query.Limit > 0 {
			next.Limit = min(pageKeys, query.Limit-int64(len(whole.GetKvs())))
		} else if isPaged {
			next.Limit = pageKeys
		}
		page, err := p.read(ctx, next)
		if err != nil && pageKeys > firstPageKeys && !isUnavailable(err) {
			// Large values after small ones may exceed the limit of a response.
			pageKeys = firstPageKeys
			continue
		} else if err != nil {
			return nil, err
		}

		if whole == nil {
			whole = &pb.RangeResponse{Header: cmp.Or(page.Header, new(pb.ResponseHeader)), Count: page.Count}
			whole.Header.Revision = next.Revision
		}
		whole.Kvs, whole.More = append(whole.Kvs, page.Kvs...), page.More
		if !isPaged || !page.More || len(page.Kvs) == 0 || int64(len(whole.Kvs)) == query.Limit {
			return whole, nil
		}

		if last := slices.Clone(page.Kvs[len(page.Kvs)-1].Key); query.SortOrder == pb.RangeRequest_DESCEND {
			next.RangeEnd = last
		} else {
			next.Key = append(last, 0)
		}
		pageKeys = nextPageKeys(page.Kvs, roundBytes)
	}
}

// read makes a strong read. Like the part's other calls, it bypasses any wrapper around the client's KV.
func (p *partState) read(ctx context.Context, query *pb.RangeRequest) (*pb.RangeResponse, error) {
	response, err := clientv3.RetryKVClient(p.Store).Range(WithLevel(ctx, Strong), query, p.options...)
	if err != nil {
		p.router.ticket.Store(nil)
		return nil, unsentError(ctx, clientv3.ContextError(ctx, err))
	}
	return response, nil
}
