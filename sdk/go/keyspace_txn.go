package concur

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

// A KeyspaceTxnResult is the result of [Keyspace.Txn].
type KeyspaceTxnResult struct {
	// Succeeded is false if a condition was false. Nothing was applied or read then.
	Succeeded bool
	// Reads has the result of each OpGet. If the transaction writes, it is nil when a reply was lost or too large.
	Reads []*RangeResult
	// Pending names the shards that have not confirmed their parts. Reads below [Strong] may not see those yet.
	Pending []string
}

// Txn runs the operations at one instant, if all conditions hold. Across shards it has the cost and the errors of [Transact].
// If it writes, it may touch keys under granted leases, such as a [Lock.Guard], in only one shard.
//
// A condition names one key, or a range within one tag. The operations are reads as in [Keyspace.Get], and then writes without WithPrevKV.
// That also applies within one shard, so that a program does not depend on its keys' hashes.
func (k *Keyspace) Txn(ctx context.Context, conditions []clientv3.Cmp, ops ...clientv3.Op) (*KeyspaceTxnResult, error) {
	return k.followGrowth(ctx, func() (*KeyspaceTxnResult, error) { return k.txnOnce(ctx, conditions, ops) })
}

func (k *Keyspace) txnOnce(ctx context.Context, conditions []clientv3.Cmp, ops []clientv3.Op) (*KeyspaceTxnResult, error) {
	queries, spans, err := checkTxn(conditions, ops)
	if err != nil {
		return nil, err
	}
	splits, err := k.splitConfirmed(ctx, spans...)
	if err != nil {
		return nil, err
	}
	partsByShard, home := map[string]Part{}, ""
	for index, shards := range splits {
		for name, clipped := range shards {
			part := partsByShard[name]
			if index >= len(ops) {
				part.If = append(part.If, conditions[index-len(ops)])
			} else if part.Then = append(part.Then, clipped.restrict(ops[index])); home == "" && ops[index].IsPut() {
				home = name
			}
			partsByShard[name] = part
		}
	}
	names := slices.Sorted(maps.Keys(partsByShard))
	clients, err := k.openAll(ctx, names)
	if err != nil {
		return nil, err
	}
	var parts []Part
	for index, name := range names {
		parts = append(parts, Part{Store: clients[index], If: partsByShard[name].If, Then: partsByShard[name].Then, IsHome: name == home})
	}
	histories := new(shardHistories)
	outcome, err := runParts(histories.attach(WithLevel(ctx, Strong)), parts)
	if err != nil {
		return nil, err
	}
	switch isCurrent, err := k.isCurrentSplit(ctx, splits, spans...); {
	case isCurrent && err == nil:
	case outcome.Succeeded && len(queries) < len(ops):
		const message = "concur: the write was applied, but may have missed the keys of a route that was added meanwhile"
		if err != nil {
			return nil, withOutageOf(err, fmt.Errorf("%s: %v", message, err))
		}
		return nil, errors.New(message)
	case err != nil:
		return nil, err
	default:
		return k.Txn(ctx, conditions, ops...)
	}
	result, partResults := &KeyspaceTxnResult{Succeeded: outcome.Succeeded}, map[string]*PartResult{}
	for index, part := range outcome.Parts {
		if partResults[names[index]] = &part; part.IsPending {
			result.Pending = append(result.Pending, names[index])
		}
	}
	if result.Succeeded {
		result.Reads = mergeReads(queries, splits, partResults, histories)
	}
	return result, nil
}

// checkTxn returns the reads, and the keys of the operations followed by those of the conditions.
func checkTxn(conditions []clientv3.Cmp, ops []clientv3.Op) (queries []rangeQuery, spans []span, err error) {
	for index, op := range ops {
		if op.IsGet() && index == len(queries) {
			query, err := newRangeQuery(op)
			if err != nil {
				return nil, nil, err
			}
			queries = append(queries, query)
		} else if !op.IsPut() && !op.IsDelete() || op.IsPrevKV() {
			return nil, nil, rejectf(codes.InvalidArgument, "concur: a keyspace's transaction has reads and then writes, without OpTxn or WithPrevKV")
		} else if deletesEmptyPrefix(op) {
			return nil, nil, errEmptyBound
		}
		spans = append(spans, spanOf(op))
	}
	for _, condition := range conditions {
		keys := span{string(condition.GetCompare().GetKey()), string(condition.GetCompare().GetRangeEnd())}
		if _, hasOneShard := keys.hashedBytes(); !hasOneShard || keys.end != "" && keys.end <= keys.key {
			return nil, nil, rejectf(codes.InvalidArgument, "concur: a condition must name a single key, or a range within one {tag}")
		}
		spans = append(spans, span{key: keys.key})
	}
	return queries, spans, nil
}

// runParts uses a plain transaction for a single part.
func runParts(ctx context.Context, parts []Part) (*TransactionResult, error) {
	if len(parts) > 1 {
		return transact(ctx, parts, true)
	} else if len(parts) == 0 {
		return &TransactionResult{Succeeded: true}, nil
	}
	// clientv3 repeats no transaction, even if it only reads.
	retry := retryState{cluster: routerOf(parts[0].Store).cluster, isIdempotent: true}
	for hasWrites := slices.ContainsFunc(parts[0].Then, func(op clientv3.Op) bool { return !op.IsGet() }); ; {
		response, err := parts[0].Store.Txn(ctx).If(parts[0].If...).Then(parts[0].Then...).Commit()
		if errors.Is(err, rpctypes.ErrTooManyOps) {
			// A part may be larger than a plain transaction, whether or not its keys share a shard.
			return Transact(ctx, parts...)
		}
		if err != nil && !hasWrites && IsOutcomeUnknown(err) && retry.awaitRetry(ctx, withStatus(err)) {
			continue
		}
		if err != nil && !hasWrites && !isUnavailable(withStatus(err)) && replacedNamespace(err) == "" {
			// The reads may be too large for one response.
			if snapshot, err := Transact(ctx, parts...); err == nil {
				return snapshot, nil
			}
		}
		if err != nil {
			return nil, err
		}
		var result PartResult
		for _, op := range response.Responses {
			if read := op.GetResponseRange(); read != nil {
				result.Reads = append(result.Reads, read)
			}
		}
		return &TransactionResult{Succeeded: response.Succeeded, Parts: []PartResult{result}}, nil
	}
}

// mergeReads consumes the parts' reads. It returns nil if any is missing.
func mergeReads(queries []rangeQuery, splits []map[string]span, parts map[string]*PartResult, histories *shardHistories) (results []*RangeResult) {
	for index, query := range queries {
		result, cursor := new(RangeResult), watchCursor{}
		for name := range splits[index] {
			reads := parts[name].Reads
			if len(reads) == 0 {
				return nil
			}
			result.Kvs, result.Count = append(result.Kvs, reads[0].Kvs...), result.Count+reads[0].Count
			parts[name].Reads, cursor[name] = reads[1:], position{revision: reads[0].Header.GetRevision() + 1}
		}
		result.Kvs, result.Cursor = query.sortAndLimit(result.Kvs, 0), cursor.format(histories)
		result.More = int64(len(result.Kvs)) < result.Count && !query.CountOnly
		results = append(results, result)
	}
	return results
}
