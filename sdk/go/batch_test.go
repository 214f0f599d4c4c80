package concur_test

// These tests count the requests and logins of a keyspace's calls, at a mock node that has 64 shards. Their time is virtual.

import (
	"context"
	"fmt"
	"maps"
	"net"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"

	"concur"
	"concur/adminpb"
	"concur/batchpb"
)

const mockShardCount = 64

// A mockKeyspace has one key in each shard, and the voters n1 and n2.
type mockKeyspace struct {
	// hasSecondNode is false if n2 is down.
	hasSecondNode bool
	// isFrozen makes n2 stop answering.
	isFrozen atomic.Bool
	// isOld makes it behave like release 0.1.2, without batches and shared tokens.
	isOld bool
	// hashOf returns the user's password hash in a shard.
	hashOf func(shard string) string
	// failInBatch returns the error of a shard's call in a batch.
	failInBatch func(shard string) *batchpb.CallError
	// generation rises when all tokens expire.
	generation, loginCount atomic.Int32

	mutex  sync.Mutex
	counts map[string]int
}

func (m *mockKeyspace) run(t *testing.T, test func(*testing.T, func() map[string]int)) {
	synctest.Test(t, func(t *testing.T) {
		// The client's timers must end within the test.
		defer time.Sleep(time.Minute)
		m.counts = map[string]int{}
		listeners := map[string]*bufconn.Listener{"n1:1": bufconn.Listen(1 << 20)}
		if m.hasSecondNode {
			listeners["n2:1"] = bufconn.Listen(1 << 20)
		}
		for address, listener := range listeners {
			server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
				if address == "n2:1" && m.isFrozen.Load() {
					return hang(stream, "")
				}
				return m.serve(stream)
			}))
			go server.Serve(listener)
			defer server.Stop()
		}

		dialer := grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			if listeners[address] == nil {
				return nil, net.ErrClosed
			}
			return listeners[address].DialContext(ctx)
		})
		config := clientv3.Config{Endpoints: []string{"http://n1:1"}, Username: "app", Password: "secret", Logger: zap.NewNop()}
		config.DialOptions, config.AutoSyncInterval = []grpc.DialOption{dialer}, time.Hour
		cluster, err := concur.Connect(t.Context(), config)
		check(t, err)
		defer cluster.Close()
		bank, err := cluster.Keyspace(t.Context(), "bank")
		check(t, err)
		test(t, func() map[string]int { return m.countRange(t, bank) })
	})
}

func (m *mockKeyspace) locate(shard string) *adminpb.LocateResponse {
	members := []*adminpb.MemberLocation{{ClientUrl: "http://n1:1", IsVoter: true}, {ClientUrl: "http://n2:1", IsVoter: true}}
	return &adminpb.LocateResponse{Namespace: shard, NamespaceId: 1, Members: members}
}

func (m *mockKeyspace) tokenPrefix(shard string) string {
	if m.isOld {
		return shard + "."
	}
	hash := ""
	if m.hashOf != nil {
		hash = m.hashOf(shard)
	}
	return fmt.Sprintf("keyspace-%d-%s.", m.generation.Load(), hash)
}

func (m *mockKeyspace) count(method string) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.counts[method]++
}

func (m *mockKeyspace) serve(stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	headers, _ := metadata.FromIncomingContext(stream.Context())
	shard, result := strings.Join(headers["concur-namespace"], ""), &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: 7}, Count: 1}

	switch method = path.Base(method); method {
	case "LocateKeyspace":
		route := new(adminpb.RouteLocation)
		for index := range mockShardCount {
			route.Shards = append(route.Shards, m.locate(fmt.Sprint("bank.", index)))
		}
		return stream.SendMsg(&adminpb.LocateKeyspaceResponse{Routes: []*adminpb.RouteLocation{route}})
	case "Locate":
		var request adminpb.LocateRequest
		// The other calls of this name check that the node is alive.
		if stream.RecvMsg(&request); request.Namespace != "" && headers["concur-probe"] == nil {
			m.count(method)
		}
		return stream.SendMsg(m.locate(request.Namespace))
	case "Authenticate":
		m.count(method)
		return stream.SendMsg(&pb.AuthenticateResponse{Token: fmt.Sprint(m.tokenPrefix(shard), m.loginCount.Add(1))})
	case "Range":
		m.count(method)
		if !strings.HasPrefix(strings.Join(headers["token"], ""), m.tokenPrefix(shard)) {
			return reject(stream, rpctypes.ErrGRPCInvalidAuthToken)
		}
		return stream.SendMsg(result)
	case "Run":
		m.count(method)
		var request batchpb.BatchRequest
		if stream.RecvMsg(&request); m.isOld {
			return status.Error(codes.Unimplemented, "")
		}
		response := new(batchpb.BatchResponse)
		for _, call := range request.Calls {
			response.Results = append(response.Results, m.answer(call, result))
		}
		return stream.SendMsg(response)
	}
	return stream.SendMsg(&emptypb.Empty{})
}

func (m *mockKeyspace) answer(call *batchpb.Call, result *pb.RangeResponse) *batchpb.CallResult {
	var failure *batchpb.CallError
	if !strings.HasPrefix(call.GetAuthToken(), m.tokenPrefix(call.Namespace)) {
		failure = &batchpb.CallError{Code: int32(codes.Unauthenticated), Message: rpctypes.ErrInvalidAuthToken.Error()}
	} else if m.failInBatch != nil {
		failure = m.failInBatch(call.Namespace)
	}
	if failure != nil {
		return &batchpb.CallResult{Outcome: &batchpb.CallResult_Error{Error: failure}, Metadata: map[string]string{"concur-not-applied": "true"}}
	}
	return &batchpb.CallResult{Outcome: &batchpb.CallResult_Range{Range: result}}
}

// countRange returns the requests of a strong range over all shards, by method.
func (m *mockKeyspace) countRange(t *testing.T, keyspace *concur.Keyspace) map[string]int {
	t.Helper()
	result, err := keyspace.Get(t.Context(), "k", clientv3.WithPrefix())
	check(t, err)
	if result.Count != mockShardCount {
		t.Fatalf("the range has %d keys", result.Count)
	}

	m.mutex.Lock()
	defer m.mutex.Unlock()
	defer clear(m.counts)
	return maps.Clone(m.counts)
}

func expectCounts(t *testing.T, counts, expected map[string]int) {
	t.Helper()
	if !maps.Equal(counts, expected) {
		t.Errorf("the requests are %v, but should be %v", counts, expected)
	}
}

func TestRangeTakesOneLoginAndOneRequestForEachRound(t *testing.T) {
	mock := new(mockKeyspace)
	mock.run(t, func(t *testing.T, countRange func() map[string]int) {
		expectCounts(t, countRange(), map[string]int{"Authenticate": 1, "Run": 2})
		expectCounts(t, countRange(), map[string]int{"Run": 2})

		mock.generation.Add(1)
		expectCounts(t, countRange(), map[string]int{"Authenticate": 1, "Run": 2, "Range": mockShardCount})
	})
}

func TestOldNodeGetsSingleCallsAndALoginForEachShard(t *testing.T) {
	mock := &mockKeyspace{isOld: true}
	mock.run(t, func(t *testing.T, countRange func() map[string]int) {
		expectCounts(t, countRange(), map[string]int{"Authenticate": mockShardCount, "Run": 1, "Range": 2 * mockShardCount})
	})
}

func TestShardsWithTheirOwnPasswordHashesLogInOnce(t *testing.T) {
	mock := &mockKeyspace{hashOf: func(shard string) string { return shard }}
	mock.run(t, func(t *testing.T, countRange func() map[string]int) {
		if counts := countRange(); counts["Authenticate"] != mockShardCount {
			t.Error(counts)
		}
		expectCounts(t, countRange(), map[string]int{"Run": 2})
	})
}

func TestCallThatFailsInABatchIsRepeatedAlone(t *testing.T) {
	for _, code := range []codes.Code{codes.OutOfRange, codes.Unavailable} {
		mock := &mockKeyspace{failInBatch: func(shard string) *batchpb.CallError {
			if shard != "bank.7" {
				return nil
			}
			return &batchpb.CallError{Code: int32(code)}
		}}
		mock.run(t, func(t *testing.T, countRange func() map[string]int) {
			if counts := countRange(); counts["Range"] != 2 || counts["Run"] != 2 {
				t.Error(code, counts)
			}
		})
	}
}

func TestFrozenNodeDelaysOneRangeLikeASingleRead(t *testing.T) {
	mock := &mockKeyspace{hasSecondNode: true}
	mock.run(t, func(t *testing.T, countRange func() map[string]int) {
		// The first range connects to n2, and the second checks it.
		for range 2 {
			countRange()
			synctest.Wait()
		}
		expectCounts(t, countRange(), map[string]int{"Run": 4})

		mock.isFrozen.Store(true)
		for _, delayMax := range []time.Duration{4 * time.Second, 0} {
			startedAt := time.Now()
			if countRange(); time.Since(startedAt) > delayMax {
				t.Errorf("the range took %v, but should take at most %v", time.Since(startedAt), delayMax)
			}
		}
	})
}
