package concur_test

// These tests use mock nodes, for responses that a real cluster gives only by chance.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"concur"
	"concur/adminpb"
	"concur/txnpb"
)

// waitTimeMax limits every call that must succeed. It is the limit of the other testkits.
const waitTimeMax = 3 * time.Minute

// A node serves Locate and health checks, and passes all other calls to its handler.
type node struct {
	url      string
	server   *grpc.Server
	location atomic.Pointer[adminpb.LocateResponse]
	// history is the header of Locate, if any.
	history atomic.Pointer[string]
	calls   atomic.Int32
}

type handler func(stream grpc.ServerStream, call int32) error

func startNode(t *testing.T, handle handler, options ...grpc.ServerOption) *node {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	n := &node{url: "http://" + listener.Addr().String()}
	n.place(1, n)
	n.server = grpc.NewServer(append(options, grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(stream); strings.HasSuffix(method, "/Locate") {
			if history := n.history.Load(); history != nil {
				stream.SetHeader(metadata.Pairs("concur-history", *history))
			}
			return stream.SendMsg(n.location.Load())
		} else if strings.HasSuffix(method, "Health/Check") {
			return n.confirmMembership(stream)
		}
		return handle(stream, n.calls.Add(1))
	}))...)
	go n.server.Serve(listener)
	t.Cleanup(n.server.Stop)
	return n
}

func (n *node) confirmMembership(stream grpc.ServerStream) error {
	for _, member := range n.location.Load().Members {
		if member.ClientUrl == n.url {
			return succeed(stream, 0)
		}
	}
	return reject(stream, status.Error(codes.Unavailable, "not on this node"), "concur-reason", "NOT_MEMBER")
}

func (n *node) place(id uint64, voter *node, observers ...*node) {
	members := []*adminpb.MemberLocation{{ClientUrl: voter.url, IsVoter: true}}
	for _, observer := range observers {
		members = append(members, &adminpb.MemberLocation{ClientUrl: observer.url})
	}
	n.location.Store(&adminpb.LocateResponse{Namespace: "orders", NamespaceId: id, Members: members})
}

func succeed(stream grpc.ServerStream, _ int32) error { return stream.SendMsg(&emptypb.Empty{}) }

func reject(stream grpc.ServerStream, err error, pairs ...string) error {
	stream.SetTrailer(metadata.Pairs(append(pairs, "concur-not-applied", "true")...))
	return err
}

func open(t *testing.T, seed *node) (context.Context, *concur.Cluster, *clientv3.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeMax)
	t.Cleanup(cancel)
	config := clientv3.Config{Endpoints: []string{seed.url}, Logger: zap.NewNop(), DialTimeout: waitTimeMax, AutoSyncInterval: time.Hour}
	cluster, err := concur.Connect(ctx, config)
	check(t, err)
	t.Cleanup(func() { cluster.Close() })
	client, err := cluster.Namespace(ctx, "orders")
	check(t, err)
	return ctx, cluster, client
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestUnmarkedFailureIsUnknownAndNeverRepeated(t *testing.T) {
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		member := startNode(t, func(grpc.ServerStream, int32) error { return status.Error(code, "from a proxy") })
		ctx, cluster, client := open(t, member)
		_, putError := client.Put(ctx, "k", "v")
		_, adminError := cluster.Admin.RemoveNamespace(ctx, &adminpb.RemoveNamespaceRequest{})
		if !concur.IsOutcomeUnknown(putError) || !concur.IsOutcomeUnknown(adminError) || member.calls.Load() != 2 {
			t.Errorf("%v: %v and %v, after %d calls", code, putError, adminError, member.calls.Load())
		}
	}
}

func TestLostResponseIsRepeatedOnlyForAnIdempotentCall(t *testing.T) {
	member := startNode(t, func(stream grpc.ServerStream, call int32) error {
		if call <= 2 {
			return status.Error(codes.Unknown, "concur: the request was executed, but its response could not be completed: etcdserver: server stopped")
		}
		return succeed(stream, call)
	})
	ctx, _, client := open(t, member)

	if _, err := client.Put(ctx, "k", "v"); !concur.IsOutcomeUnknown(err) || member.calls.Load() != 1 {
		t.Errorf("%v, after %d calls", err, member.calls.Load())
	}
	_, err := txnpb.NewTransactionsClient(client.ActiveConnection()).Reserve(ctx, &txnpb.ReserveRequest{})
	check(t, err)
}

func TestLeaseAndMaintenanceWritesAreNotRepeatedAfterALostReply(t *testing.T) {
	for _, loss := range []error{status.Error(codes.Unavailable, "lost"), status.Error(codes.Canceled, "lost"), rpctypes.ErrGRPCTimeout} {
		member := startNode(t, func(stream grpc.ServerStream, call int32) error {
			if call%2 == 1 {
				return reject(stream, status.Error(codes.Unavailable, "starting"))
			}
			if call > 8 {
				return succeed(stream, call)
			}
			return loss
		})
		ctx, _, client := open(t, member)
		_, grantError := client.Grant(ctx, 10)
		_, revokeError := client.Revoke(ctx, 1)
		_, moveError := client.MoveLeader(ctx, 1)
		_, alarmError := client.AlarmDisarm(ctx, &clientv3.AlarmMember{MemberID: 1})
		for _, err := range []error{grantError, revokeError, moveError, alarmError} {
			if !concur.IsOutcomeUnknown(err) || member.calls.Load() != 8 {
				t.Errorf("%v: %v, after %d calls", loss, err, member.calls.Load())
			}
		}
	}
}

func TestOverloadIsRetriedAfterPushbackButFullQuotaIsNot(t *testing.T) {
	member := startNode(t, func(stream grpc.ServerStream, call int32) error {
		if call == 1 {
			return reject(stream, rpctypes.ErrGRPCRequestTooManyRequests, "grpc-retry-pushback-ms", "100")
		}
		return reject(stream, rpctypes.ErrGRPCNoSpace)
	})
	ctx, _, client := open(t, member)
	start := time.Now()
	_, err := client.Put(ctx, "k", "v")
	if err != rpctypes.ErrNoSpace || concur.IsOutcomeUnknown(err) || member.calls.Load() != 2 || time.Since(start) < 100*time.Millisecond {
		t.Fatal(err, member.calls.Load(), time.Since(start))
	}
}

func TestRejectedWriteFollowsAMoveButNotAReplacement(t *testing.T) {
	successor := startNode(t, succeed)
	former := startNode(t, func(stream grpc.ServerStream, _ int32) error {
		return reject(stream, status.Error(codes.Unavailable, "not on this node"), "concur-reason", "NOT_MEMBER")
	})
	ctx, _, client := open(t, former)
	former.place(2, successor)
	if _, err := client.Put(ctx, "k", "v"); !errors.Is(err, concur.ErrNamespaceReplaced) || successor.calls.Load() != 0 {
		t.Fatal(err, successor.calls.Load())
	}
	former.place(1, successor)
	if _, err := client.Put(ctx, "k", "v"); err != nil || successor.calls.Load() != 1 {
		t.Fatal(err, successor.calls.Load())
	}
}

func TestNamespaceIsFoundAfterAllKnownVotersHaveStopped(t *testing.T) {
	seed, former, successor := startNode(t, succeed), startNode(t, succeed), startNode(t, succeed)
	seed.place(1, former)
	former.server.Stop()
	ctx, _, client := open(t, seed)
	seed.place(1, successor)
	if _, err := client.Put(ctx, "k", "v"); err != nil || seed.calls.Load() != 0 {
		t.Fatal(err, seed.calls.Load())
	}
}

func TestConfiguredObserverServesOnlyWeakReadsUntilItFails(t *testing.T) {
	voter, observer := startNode(t, succeed), startNode(t, succeed)
	observer.place(1, voter, observer)
	ctx, _, client := open(t, observer)
	read := func(level concur.Level) {
		_, err := client.Get(concur.WithLevel(ctx, level), "k")
		check(t, err)
	}
	for observer.calls.Load() == 0 {
		read(concur.Bounded(time.Second))
	}
	if read(concur.Strong); observer.calls.Load() != 1 {
		t.Fatal("the observer has served a strong read")
	}
	observer.server.Stop()
	read(concur.Eventual)
}

func TestConfiguredObserverServesStrongReadsOnlyWithLocalReads(t *testing.T) {
	var hasLocalReads, isCutOff atomic.Bool
	serve := func(stream grpc.ServerStream, _ int32) error {
		if hasLocalReads.Load() {
			stream.SetHeader(metadata.Pairs("concur-local-reads", "true"))
		}
		return stream.SendMsg(&pb.RangeResponse{})
	}
	voter := startNode(t, serve)
	observer := startNode(t, func(stream grpc.ServerStream, call int32) error {
		if isCutOff.Load() {
			return reject(stream, rpctypes.ErrGRPCNoLeader)
		}
		return serve(stream, call)
	})
	observer.place(1, voter, observer)
	ctx, _, client := open(t, observer)
	isReadAtObserver := func() bool {
		callsBefore := voter.calls.Load()
		_, err := client.Get(ctx, "k")
		check(t, err)
		return voter.calls.Load() == callsBefore
	}

	hasLocalReads.Store(true)
	for !isReadAtObserver() {
	}
	// The first response after a change tells the client.
	hasLocalReads.Store(false)
	if isReadAtObserver(); isReadAtObserver() {
		t.Fatal("the observer has served a strong read without local reads")
	}

	hasLocalReads.Store(true)
	for !isReadAtObserver() {
	}
	isCutOff.Store(true)
	if isReadAtObserver() {
		t.Fatal("the read has not moved on from a member without a leader")
	}
	observer.server.Stop()
	isReadAtObserver()
}

func TestReadIsStrongUntilItsTokenFitsARequest(t *testing.T) {
	levels := make(chan string, 1)
	ctx, _, client := open(t, startNode(t, func(stream grpc.ServerStream, call int32) error {
		levels <- metadata.ValueFromIncomingContext(stream.Context(), "concur-level")[0]
		stream.SetHeader(metadata.Pairs("concur-token", fmt.Sprintf("%02x", call)))
		return stream.SendMsg(&pb.RangeResponse{})
	}))
	ctx = concur.WithLevel(ctx, concur.Causal)
	var token concur.ReadToken
	check(t, errorOf(client.Get(ctx, "k")))
	if level := <-levels; level != "strong" {
		t.Fatal("the level of a read without a token is", level)
	}
	if token.Merge("no token") == nil {
		t.Fatal("an invalid token was accepted")
	}
	for part := range 30 {
		check(t, token.Merge(fmt.Sprintf("%0100x", part)))
	}
	for _, expected := range []string{"strong", "causal"} {
		_, err := client.Get(concur.WithReadToken(ctx, &token), "k")
		check(t, err)
		if level := <-levels; level != expected {
			t.Fatal(level, expected)
		}
	}
	if token.String() != "03" {
		t.Fatal(token.String())
	}
}

func TestWriteCarriesItsWholeToken(t *testing.T) {
	ctx, _, client := open(t, startNode(t, func(stream grpc.ServerStream, _ int32) error {
		// Each part is a set of bits, and merging unites them.
		var merged, bits uint64
		for _, part := range metadata.ValueFromIncomingContext(stream.Context(), "concur-token") {
			fmt.Sscanf(part, "%x", &bits)
			merged |= bits
		}
		stream.SetHeader(metadata.Pairs("concur-token", fmt.Sprintf("%0100x", merged)))
		return stream.SendMsg(&pb.PutResponse{})
	}))
	var token concur.ReadToken
	for bit := range 50 {
		check(t, token.Merge(fmt.Sprintf("%0100x", uint64(1)<<bit)))
	}

	_, err := client.Put(concur.WithReadToken(ctx, &token), "k", "v")
	check(t, err)
	if token.String() != fmt.Sprintf("%0100x", uint64(1)<<50-1) {
		t.Fatal(token.String())
	}
}

func TestRepeatedCreationKeepsItsID(t *testing.T) {
	ids := make(chan uint64, 2)
	ctx, cluster, _ := open(t, startNode(t, func(stream grpc.ServerStream, call int32) error {
		var request adminpb.CreateNamespaceRequest
		stream.RecvMsg(&request)
		if ids <- request.Id; call == 1 {
			return status.Error(codes.Unavailable, "the reply is lost")
		}
		return succeed(stream, call)
	}))
	_, err := cluster.Admin.CreateNamespace(ctx, &adminpb.CreateNamespaceRequest{Name: "orders"})
	check(t, err)
	if first, second := <-ids, <-ids; first == 0 || first != second {
		t.Fatal(first, second)
	}
}

func TestErasureGoesOnlyToMembers(t *testing.T) {
	seed, member := startNode(t, succeed), startNode(t, succeed)
	seed.place(1, member)
	ctx, cluster, _ := open(t, seed)
	_, eraseError := cluster.Admin.Erase(ctx, &adminpb.EraseRequest{Namespace: "orders"})
	_, scrubError := cluster.Admin.Scrub(ctx, &adminpb.ScrubRequest{Namespace: "orders"})
	if eraseError != nil || scrubError != nil || seed.calls.Load() != 0 {
		t.Fatal(eraseError, scrubError, seed.calls.Load())
	}
}

func TestSnapshotGoesOnlyToTheChosenNode(t *testing.T) {
	seed, chosen := startNode(t, succeed), startNode(t, succeed)
	ctx, cluster, _ := open(t, seed)
	if _, err := cluster.Admin.RestoreNamespace(ctx); status.Code(err) != codes.InvalidArgument {
		t.Fatal(err)
	}
	upload, err := cluster.AdminAt(chosen.url).RestoreNamespace(ctx)
	check(t, err)
	if _, err := upload.CloseAndRecv(); err != nil || seed.calls.Load() != 0 {
		t.Fatal(err, seed.calls.Load())
	}
}

func TestClosingTheClusterEndsWatches(t *testing.T) {
	ctx, cluster, client := open(t, startNode(t, func(stream grpc.ServerStream, call int32) error {
		if method, _ := grpc.MethodFromServerStream(stream); method == pb.KV_Txn_FullMethodName {
			// The check of the history must outlast a failure.
			if call == 1 {
				return rpctypes.ErrGRPCTimeout
			}
			return succeed(stream, call)
		}
		stream.RecvMsg(&pb.WatchRequest{})
		stream.SendMsg(&pb.WatchResponse{Header: &pb.ResponseHeader{}, Created: true})
		<-stream.Context().Done()
		return nil
	}))
	watch := client.Watch(ctx, "k", clientv3.WithCreatedNotify())
	if !(<-watch).Created {
		t.Fatal("the creation was not reported")
	}
	check(t, cluster.Close())
	for range watch {
	}
	check(t, ctx.Err())
}
