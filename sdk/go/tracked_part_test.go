package concur

import (
	"encoding/json"
	"os"
	"reflect"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

type functionVector struct {
	Name          string
	Steps         [][]any
	Writes        map[string]*int64
	InvalidatedBy [][2]string `json:"invalidated_by"`
	UnaffectedBy  [][2]string `json:"unaffected_by"`
}

func TestFunctionPartsMatchTheSharedVectors(t *testing.T) {
	var vectors struct {
		PrivateLeases  []json.Number `json:"private_leases"`
		OrdinaryLeases []json.Number `json:"ordinary_leases"`
		Functions      []functionVector
	}
	text, err := os.ReadFile("../../tests/sdk/parts.json")
	if err == nil {
		err = json.Unmarshal(text, &vectors)
	}
	if err != nil || len(vectors.Functions) == 0 {
		t.Fatal("no vectors:", err)
	}

	for isPrivate, leases := range map[bool][]json.Number{true: vectors.PrivateLeases, false: vectors.OrdinaryLeases} {
		for _, lease := range leases {
			if id, err := lease.Int64(); err != nil || isPrivateLease(clientv3.LeaseID(id)) != isPrivate {
				t.Errorf("the lease %s should be private: %t", lease, isPrivate)
			}
		}
	}
	for _, vector := range vectors.Functions {
		t.Run(vector.Name, func(t *testing.T) { replayFunction(t, vector) })
	}
}

func replayFunction(t *testing.T, vector functionVector) {
	p := newTrackedPart(&partState{firstTicket: new(ticket)})
	for _, step := range vector.Steps {
		switch key := step[1].(string); step[0] {
		case "put":
			p.writes[key] = bufferedWrite{op: clientv3.OpPut(key, ""), ttlSeconds: int64(step[2].(float64))}
		case "delete":
			p.writes[key] = bufferedWrite{op: clientv3.OpDelete(key)}
		default:
			if keys := (span{key, step[2].(string)}); !p.knows(keys) {
				p.record(keys, answerQuery(p.query(keys, readOptions{limit: int64(step[3].(float64))})))
			}
		}
	}

	for isInvalidated, spans := range map[bool][][2]string{true: vector.InvalidatedBy, false: vector.UnaffectedBy} {
		for _, written := range spans {
			if anyOverlap(p.readSpans(), []span{{written[0], written[1]}}) != isInvalidated {
				t.Errorf("a write to %q should invalidate the reads: %t", written, isInvalidated)
			}
		}
	}

	ops, writes := p.finish(true).request.Success, map[string]*int64{}
	for _, op := range ops {
		if put := op.GetRequestPut(); put != nil {
			writes[string(put.Key)] = new(int64(0))
		} else {
			writes[string(op.GetRequestDeleteRange().Key)] = nil
		}
	}
	for _, ttl := range p.guard.Ttls {
		writes[string(ops[ttl.Operation].GetRequestPut().Key)] = &ttl.TtlS
	}
	if !reflect.DeepEqual(writes, vector.Writes) {
		t.Errorf("the part has the writes %v and the TTLs %v", ops, p.guard.Ttls)
	}
}

// answerQuery reads a store with the keys a to d.
func answerQuery(query *pb.RangeRequest) *pb.RangeResponse {
	response := new(pb.RangeResponse)
	for _, key := range []string{"a", "b", "c", "d"} {
		if (span{string(query.Key), string(query.RangeEnd)}).contains(key) {
			response.Kvs = append(response.Kvs, &mvccpb.KeyValue{Key: []byte(key), ModRevision: 1})
		}
	}
	if response.More = query.Limit > 0 && int64(len(response.Kvs)) > query.Limit; response.More {
		response.Kvs = response.Kvs[:query.Limit]
	}
	return response
}
