package concur_test

import (
	"context"
	"net"
	"path"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur"
	"concur/adminpb"
)

// A fault replaces a voter's handling of a method. It returns nil to let the voter serve the call.
type fault func(stream grpc.ServerStream, method string) error

func hang(stream grpc.ServerStream, _ string) error {
	<-stream.Context().Done()
	return stream.Context().Err()
}

func ignoreWrites(stream grpc.ServerStream, method string) error {
	if method == "Put" {
		return hang(stream, method)
	}
	return nil
}

func failWrites(_ grpc.ServerStream, method string) error {
	if method == "Put" {
		return status.Error(codes.Unavailable, "the request timed out")
	}
	return nil
}

// A faultyShard is a keyspace with one shard. Its second voter has a fault from its first read or write on.
type faultyShard struct {
	keyspace *concur.Keyspace
	// badCalls counts the reads and writes at that voter, and goodCalls those at the other.
	badCalls, goodCalls atomic.Int32
}

func openFaultyShard(t *testing.T, inject fault) *faultyShard {
	shard, location := &faultyShard{}, &adminpb.LocateResponse{Namespace: "bank.1.000", NamespaceId: 1}
	var listeners []net.Listener
	for range 2 {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		check(t, err)
		listeners = append(listeners, listener)
		location.Members = append(location.Members, &adminpb.MemberLocation{ClientUrl: "http://" + listener.Addr().String(), IsVoter: true})
	}

	for index, calls := range []*atomic.Int32{&shard.goodCalls, &shard.badCalls} {
		server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			fullName, _ := grpc.MethodFromServerStream(stream)
			method := path.Base(fullName)
			if method == "Put" || method == "Range" {
				calls.Add(1)
			}
			if calls == &shard.badCalls && calls.Load() > 0 {
				if err := inject(stream, method); err != nil {
					return err
				}
			}
			switch method {
			case "Locate":
				return stream.SendMsg(location)
			case "LocateKeyspace":
				return stream.SendMsg(&adminpb.LocateKeyspaceResponse{Routes: []*adminpb.RouteLocation{{Shards: []*adminpb.LocateResponse{location}}}})
			default:
				// The responses to both reads and writes begin with this header.
				return stream.SendMsg(&pb.RangeResponse{Header: &pb.ResponseHeader{Revision: 1}})
			}
		}))
		go server.Serve(listeners[index])
		t.Cleanup(server.Stop)
	}

	config := clientv3.Config{Endpoints: []string{location.Members[0].ClientUrl}, Logger: zap.NewNop(), DialKeepAliveTime: time.Hour}
	cluster, err := concur.Connect(t.Context(), config)
	check(t, err)
	t.Cleanup(func() { cluster.Close() })
	shard.keyspace, err = cluster.Keyspace(t.Context(), "bank")
	check(t, err)
	return shard
}

// A shard chooses a random voter for each call, so this many calls reach both.
const shardCallCount = 64

func TestShardReadLeavesAHungVoter(t *testing.T) {
	t.Parallel()
	shard := openFaultyShard(t, hang)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range shardCallCount {
		_, err := shard.keyspace.Get(ctx, "k")
		check(t, err)
	}
	if count := shard.badCalls.Load(); count != 1 {
		t.Errorf("the hung voter received %d reads", count)
	}
}

func TestShardWriteIsNotRepeatedAndTheNextGoesElsewhere(t *testing.T) {
	for name, inject := range map[string]fault{"hung": hang, "cut off": ignoreWrites, "timing out": failWrites} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			shard, unknownCount := openFaultyShard(t, inject), 0
			for range shardCallCount {
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				if _, err := shard.keyspace.Put(ctx, "k", "v"); concur.IsOutcomeUnknown(err) {
					unknownCount++
				} else {
					check(t, err)
				}
				cancel()
			}
			if bad, good := shard.badCalls.Load(), shard.goodCalls.Load(); unknownCount != 1 || bad != 1 || good != shardCallCount-1 {
				t.Errorf("%d unknown outcomes, after %d writes at the bad voter and %d at the good one", unknownCount, bad, good)
			}
		})
	}
}
