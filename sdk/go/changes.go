package concur

// This file reads the past versions of keys, in one store or in a keyspace's shards.

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"concur/historypb"
)

// revisionInfoHeader makes a member add the time, the author and the transaction to a watch's events.
const revisionInfoHeader = "concur-optional-revision-info"

// The versions that one round of requests returns, and the least that it asks of a shard.
const roundVersions, pageVersionsMin = 4096, 256

// clockLeadMax is how far the nodes' clocks may be ahead of this one.
const clockLeadMax = time.Minute

// A RevisionInfo says when and by whom a revision was written. It is zero below feature level 9.
type RevisionInfo struct {
	Time       time.Time
	AuthorKind historypb.RevisionInfo_AuthorKind
	// Author is the name of the user or the operator. It is empty unless the reader is an admin or has the role root.
	Author string
	// Transaction is the id of its transaction, if that wrote to several namespaces.
	Transaction string
}

// RevisionInfoOf describes the revision of a watch's event. The watch must be that of a [Cluster.Namespace] or a [Keyspace].
func RevisionInfoOf(event *clientv3.Event) RevisionInfo {
	// etcd's type keeps the field that it does not know.
	var extended historypb.Event
	if proto.Unmarshal(event.ProtoReflect().GetUnknown(), &extended) != nil {
		return RevisionInfo{}
	}
	return newRevisionInfo(extended.RevisionInfo)
}

// A Change is a past event. Its PrevKv is nil if the key did not exist, or if an erasure has removed some of its versions.
type Change struct {
	*clientv3.Event
	RevisionInfo
	// Namespace is the store or the shard to which its revisions belong.
	Namespace string
}

// A Period selects the changes after Since and up to Until. A zero time leaves that end open.
type Period struct{ Since, Until time.Time }

// History returns the changes of a store from [Cluster.Namespace], in key order and then oldest first. An error ends the sequence.
// The options may select a range, and WithKeysOnly.
func History(ctx context.Context, store *clientv3.Client, period Period, key string, options ...clientv3.OpOption) iter.Seq2[Change, error] {
	return readChanges(ctx, period, clientv3.OpGet(key, options...), historySource{store: store})
}

// GetAt reads keys of a store as they were at a time, with the options of [History].
// Its error matches rpctypes.ErrCompacted if the history starts later, or if an erasure has removed the version of a key that still exists.
func GetAt(ctx context.Context, store *clientv3.Client, at time.Time, key string, options ...clientv3.OpOption) ([]*mvccpb.KeyValue, error) {
	return readAt(ctx, at, clientv3.OpGet(key, options...), historySource{store: store})
}

// History is like the function [History]. Each key's changes are in order, but the keys of different shards alternate.
func (k *Keyspace) History(ctx context.Context, period Period, key string, options ...clientv3.OpOption) iter.Seq2[Change, error] {
	return readChanges(ctx, period, clientv3.OpGet(key, options...), historySource{keyspace: k, mayCrossShards: true})
}

// GetAt is like the function [GetAt], for keys of one shard.
func (k *Keyspace) GetAt(ctx context.Context, at time.Time, key string, options ...clientv3.OpOption) ([]*mvccpb.KeyValue, error) {
	return readAt(ctx, at, clientv3.OpGet(key, options...), historySource{keyspace: k})
}

// GetAtPerShard is like [Keyspace.GetAt], for any range. Each shard resolves the time by itself, so it may show half of a transaction.
func (k *Keyspace) GetAtPerShard(ctx context.Context, at time.Time, key string, options ...clientv3.OpOption) ([]*mvccpb.KeyValue, error) {
	return readAt(ctx, at, clientv3.OpGet(key, options...), historySource{keyspace: k, mayCrossShards: true})
}

// A historyReader is one store's share of a read of the history.
type historyReader struct {
	store   *clientv3.Client
	keys    span
	request *historypb.HistoryRequest
	page    *historypb.HistoryResponse
	// lastVersion is from the previous page, whose last key may continue.
	lastVersion *mvccpb.KeyValue
}

// A historySource is a store or a keyspace.
type historySource struct {
	store          *clientv3.Client
	keyspace       *Keyspace
	mayCrossShards bool
}

// open opens the stores that have the keys.
func (s historySource) open(ctx context.Context, keys span) ([]*historyReader, error) {
	if s.keyspace == nil {
		if routerOf(s.store) == nil {
			return nil, rejectf(codes.InvalidArgument, "concur: the store must come from Cluster.Namespace")
		}
		return []*historyReader{{store: s.store, keys: keys}}, nil
	}

	splits, err := s.keyspace.splitConfirmed(ctx, keys)
	if err != nil {
		return nil, err
	}
	names := slices.Sorted(maps.Keys(splits[0]))
	if len(names) > 1 && !s.mayCrossShards {
		const message = "concur: the keys are in %d shards, which share no instant in the past; use GetAtPerShard, which may show half of a transaction"
		return nil, rejectf(codes.InvalidArgument, message, len(names))
	}

	stores, err := s.keyspace.openAll(ctx, names)
	if err != nil {
		return nil, err
	}
	readers := make([]*historyReader, len(names))
	for index, name := range names {
		readers[index] = &historyReader{store: stores[index], keys: splits[0][name]}
	}
	return readers, nil
}

func readChanges(ctx context.Context, period Period, op clientv3.Op, source historySource) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for reader, err := range readHistory(ctx, period, op, true, source) {
			if err != nil {
				yield(Change{}, err)
				return
			}
			for _, change := range reader.changes() {
				if !yield(change, nil) {
					return
				}
			}
		}
	}
}

func readAt(ctx context.Context, at time.Time, op clientv3.Op, source historySource) (kvs []*mvccpb.KeyValue, _ error) {
	if at.IsZero() {
		return nil, rejectf(codes.InvalidArgument, "concur: the time of a read is zero; pass a time, or use Get")
	}
	for reader, err := range readHistory(ctx, Period{Since: at, Until: at}, op, false, source) {
		if err != nil {
			return nil, err
		}
		for _, key := range reader.page.Keys {
			if key.HasErasedVersions {
				const message = "concur: the value of %q at that time is unknown, because earlier versions of it were erased: %w"
				return nil, fmt.Errorf(message, key.Key, rpctypes.ErrCompacted)
			}
			if key.Base != nil {
				kvs = append(kvs, key.Base)
			}
		}
	}
	slices.SortFunc(kvs, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
	return kvs, nil
}

// readHistory yields a reader whenever it has its next page.
func readHistory(ctx context.Context, period Period, op clientv3.Op, isChangedOnly bool, source historySource) iter.Seq2[*historyReader, error] {
	return func(yield func(*historyReader, error) bool) {
		histories := new(shardHistories)
		readPages := func(readers []*historyReader) error {
			read := func(ctx context.Context, index int) error { return readers[index].read(ctx) }
			return forEachInRound(histories.attach(ctx), len(readers), len(readers), read)
		}

		readers, err := source.keyspace.followGrowth(ctx, func() ([]*historyReader, error) {
			readers, err := openHistory(ctx, period, op, isChangedOnly, source)
			if err != nil {
				return nil, err
			}
			return readers, readPages(readers)
		})
		for err == nil && len(readers) > 0 {
			for _, reader := range readers {
				if !yield(reader, nil) {
					return
				}
			}
			readers = slices.DeleteFunc(readers, func(r *historyReader) bool { return len(r.page.Cursor) == 0 })
			err = readPages(readers)
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

func openHistory(ctx context.Context, period Period, op clientv3.Op, isChangedOnly bool, source historySource) ([]*historyReader, error) {
	if query, err := newRangeQuery(op); err != nil || query.Limit != 0 || query.CountOnly || query.SortOrder == pb.RangeRequest_DESCEND {
		return nil, rejectf(codes.InvalidArgument, "concur: a read of the history takes only the options that select a range, and WithKeysOnly")
	}
	isReversed := !period.Until.IsZero() && period.Since.After(period.Until)
	if isReversed || precedesEpoch(period.Since) || precedesEpoch(period.Until) {
		return nil, rejectf(codes.InvalidArgument, "concur: the period is %v, but its times must be in order, and not before 1970", period)
	}

	// A store would answer for a future time with its present keys.
	if time.Until(period.Since) > clockLeadMax {
		return nil, rejectf(codes.InvalidArgument, "concur: the time %v is in the future; check its date and its zone", period.Since)
	}

	readers, err := source.open(ctx, spanOf(op))
	for _, reader := range readers {
		reader.request = &historypb.HistoryRequest{
			Key:         []byte(reader.keys.key),
			RangeEnd:    []byte(reader.keys.end),
			From:        timeBound(period.Since),
			To:          timeBound(period.Until),
			KeysOnly:    op.IsKeysOnly(),
			ChangedOnly: isChangedOnly,
			Limit:       uint32(max(roundVersions/len(readers), pageVersionsMin)),
		}
	}
	return readers, err
}

func (r *historyReader) read(ctx context.Context) (err error) {
	r.request.Cursor = r.page.GetCursor()
	_, options := recordRequest(Part{Store: r.store})
	r.page, err = historypb.NewHistoriesClient(r.store.ActiveConnection()).History(ctx, r.request, options...)
	if CauseOf(err) == causeCompacted {
		return &compactedError{err}
	}
	return clientv3.ContextError(ctx, err)
}

// changes returns those of the current page.
func (r *historyReader) changes() (changes []Change) {
	infos := map[int64]RevisionInfo{}
	for _, info := range r.page.Revisions {
		infos[info.Revision] = newRevisionInfo(info)
	}

	for _, key := range r.page.Keys {
		if !bytes.Equal(r.lastVersion.GetKey(), key.Key) {
			r.lastVersion = key.Base
		}
		for _, kv := range key.Changes {
			event := &clientv3.Event{Type: clientv3.EventTypePut, Kv: kv}
			if !key.HasErasedVersions {
				event.PrevKv = r.lastVersion
			}
			if r.lastVersion = kv; kv.Version == 0 {
				event.Type, r.lastVersion = clientv3.EventTypeDelete, nil
			}
			changes = append(changes, Change{event, infos[kv.ModRevision], routerOf(r.store).name})
		}
	}
	return changes
}

// A compactedError matches etcd's error, although its text names the start of the history.
type compactedError struct{ error }

func (e *compactedError) Unwrap() []error { return []error{e.error, rpctypes.ErrCompacted} }

func newRevisionInfo(info *historypb.RevisionInfo) RevisionInfo {
	if info == nil {
		return RevisionInfo{}
	}
	return RevisionInfo{Time: time.UnixMilli(int64(info.TimeMs)), AuthorKind: info.AuthorKind, Author: info.Author, Transaction: info.Transaction}
}

func precedesEpoch(instant time.Time) bool { return !instant.IsZero() && instant.UnixMilli() < 0 }

func timeBound(instant time.Time) *historypb.Bound {
	if instant.IsZero() {
		return nil
	}
	return &historypb.Bound{Position: &historypb.Bound_TimeMs{TimeMs: uint64(instant.UnixMilli())}}
}
