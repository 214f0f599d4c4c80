package main

import (
	"cmp"
	"fmt"
	"slices"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// reply is a successful call, with the times at which it began and ended.
type reply struct {
	start, end, revision int64
}

// checkRevisionOrder fails if a call saw an older revision than one that had ended before it began, as a stale read does.
//
// etcd's search for a linearization can time out on a correct history as well as on a wrong one. This check always ends quickly.
func checkRevisionOrder(reports []report.ClientReport) error {
	var replies []reply
	failedWrites := 0
	for _, client := range reports {
		for _, call := range client.KeyValue {
			request, response := call.Input.(model.EtcdRequest), call.Output.(model.MaybeEtcdResponse)
			isCurrent := request.Type == model.Txn || request.Type == model.Range && request.Range.Revision == 0
			switch {
			case response.Error != "" && request.Type == model.Txn:
				failedWrites++
			case response.Error == "" && response.ClientError == "" && isCurrent:
				replies = append(replies, reply{call.Call, call.Return, response.Revision})
			}
		}
	}

	ended := slices.SortedFunc(slices.Values(replies), func(a, b reply) int { return cmp.Compare(a.end, b.end) })
	slices.SortFunc(replies, func(a, b reply) int { return cmp.Compare(a.start, b.start) })
	var newest int64
	for _, reply := range replies {
		for ; len(ended) > 0 && ended[0].end < reply.start; ended = ended[1:] {
			newest = max(newest, ended[0].revision)
		}
		if reply.revision < newest {
			return fmt.Errorf("a call that began at %d ns saw revision %d, after another had seen %d", reply.start, reply.revision, newest)
		}
	}
	fmt.Printf("%d replies have their revisions in order; %d writes have an unknown outcome\n", len(replies), failedWrites)
	return nil
}
