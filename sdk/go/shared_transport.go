package concur

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
)

// A sharedTransport diverts a shard's calls to the Cluster's one connection per node. The shard's own connection stays idle.
type sharedTransport struct {
	router *namespaceRouter
	// firstVoters serve the login, during which the client does not exist yet.
	firstVoters []string
	// token is from the latest login. clientv3 attaches it only on its own connections.
	token atomic.Pointer[string]
}

func (t *sharedTransport) interceptCall(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	login, isLogin := request.(*etcdserverpb.AuthenticateRequest)
	authorized, connection, err := t.divert(ctx, connection)
	if err != nil {
		return err
	}
	if !isLogin {
		ctx = authorized
	}
	// Waiting for this node would ignore the other voters.
	err = invoke(ctx, method, request, reply, connection, append(options, grpc.WaitForReady(false))...)
	if isLogin && login.Name == t.router.cluster.config.Username && (err == nil || rpctypes.Error(err) == rpctypes.ErrAuthNotEnabled) {
		t.token.Store(new(reply.(*etcdserverpb.AuthenticateResponse).Token))
	}
	return err
}

func (t *sharedTransport) interceptStream(ctx context.Context, desc *grpc.StreamDesc, connection *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	ctx, connection, err := t.divert(ctx, connection)
	if err != nil {
		t.router.requestLookup()
		return nil, err
	}
	return open(ctx, desc, connection, method, append(options, grpc.WaitForReady(false))...)
}

// divert replaces the client's connection with that to a voter, and adds the token. Connections to one node stay.
func (t *sharedTransport) divert(ctx context.Context, connection *grpc.ClientConn) (_ context.Context, _ *grpc.ClientConn, err error) {
	client, voters := t.router.client.Load(), slices.Clone(t.firstVoters)
	if client != nil {
		if t.router.isReplaced.Load() {
			return nil, nil, replacedError(t.router.name)
		} else if client.Ctx().Err() != nil {
			return nil, nil, rejectf(codes.Canceled, "concur: the client is closed")
		}
		voters = client.Endpoints()
	}
	if client == nil || connection == client.ActiveConnection() {
		rand.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
		_, connection, err = t.router.cluster.connectAny(ctx, voters)
	}
	if token := *t.token.Load(); token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
	}
	return ctx, connection, err
}
