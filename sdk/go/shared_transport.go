package concur

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// probeInterval is how long a call waits before each check that its node still responds.
const probeInterval = 500 * time.Millisecond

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
	authorized, endpoint, connection, err := t.divert(ctx, connection)
	if err != nil {
		return err
	}
	if !isLogin {
		ctx = authorized
	}
	// Waiting for this node would ignore the other voters.
	send := func(ctx context.Context) error {
		return invoke(ctx, method, request, reply, connection, append(options, grpc.WaitForReady(false))...)
	}
	if endpoint == "" {
		err = send(ctx)
	} else {
		isRepeatable := method == etcdserverpb.KV_Range_FullMethodName || isIdempotent(method)
		err = t.supervise(ctx, endpoint, connection, isRepeatable, send)
	}
	if isLogin && login.Name == t.router.cluster.config.Username && (err == nil || rpctypes.Error(err) == rpctypes.ErrAuthNotEnabled) {
		t.token.Store(new(reply.(*etcdserverpb.AuthenticateResponse).Token))
	}
	return err
}

func (t *sharedTransport) interceptStream(ctx context.Context, desc *grpc.StreamDesc, connection *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	ctx, _, connection, err := t.divert(ctx, connection)
	if err != nil {
		t.router.requestLookup()
		return nil, err
	}
	return open(ctx, desc, connection, method, append(options, grpc.WaitForReady(false))...)
}

// supervise makes a call, and makes its node the last choice if that fails it or hangs. The connection to a hung node stays ready.
//
// A repeatable call is then abandoned for another voter. A write keeps waiting, because a paused node may still report its outcome.
func (t *sharedTransport) supervise(ctx context.Context, endpoint string, connection *grpc.ClientConn, isRepeatable bool, send func(context.Context) error) error {
	cluster := t.router.cluster
	attempt, abandon := context.WithCancel(ctx)
	defer abandon()
	watchdog := time.AfterFunc(probeInterval, func() {
		for attempt.Err() == nil {
			if cluster.isHung(endpoint, connection) && isRepeatable && len(t.voters()) > 1 {
				abandon()
			}
			time.Sleep(probeInterval)
		}
	})
	defer watchdog.Stop()

	err := send(attempt)
	switch code := status.Code(err); {
	case code == codes.Canceled && attempt.Err() != nil && ctx.Err() == nil:
		return status.Errorf(codes.Unavailable, "concur: %s does not respond", endpoint)
	case code == codes.Unavailable || code == codes.DeadlineExceeded:
		cluster.recordFailure(endpoint)
	}
	return err
}

// A nodeProbe is one check that a node responds, which concurrent calls share.
type nodeProbe struct {
	done   chan struct{}
	isHung bool
}

// isHung reports whether a node leaves a trivial call unanswered, and records that as a failure. A slow call alone proves nothing.
func (c *Cluster) isHung(endpoint string, connection *grpc.ClientConn) bool {
	entry, isShared := c.probes.LoadOrStore(endpoint, &nodeProbe{done: make(chan struct{})})
	probe := entry.(*nodeProbe)
	if isShared {
		<-probe.done
		return probe.isHung
	}

	_, err := requestLocation(c.dialer.Ctx(), connection, "", new(metadata.MD))
	probe.isHung = status.Code(err) == codes.DeadlineExceeded
	if probe.isHung {
		c.recordFailure(endpoint)
	}
	c.probes.Delete(endpoint)
	close(probe.done)
	return probe.isHung
}

func (t *sharedTransport) voters() []string {
	if client := t.router.client.Load(); client != nil {
		return client.Endpoints()
	}
	return slices.Clone(t.firstVoters)
}

// divert replaces the client's connection with that to a voter, and adds the token. Connections to one node stay, and have no endpoint.
func (t *sharedTransport) divert(ctx context.Context, connection *grpc.ClientConn) (_ context.Context, endpoint string, _ *grpc.ClientConn, err error) {
	client := t.router.client.Load()
	if client != nil {
		if t.router.isReplaced.Load() {
			return nil, "", nil, replacedError(t.router.name)
		} else if client.Ctx().Err() != nil {
			return nil, "", nil, rejectf(codes.Canceled, "concur: the client is closed")
		}
	}
	if client == nil || connection == client.ActiveConnection() {
		voters := t.voters()
		rand.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
		endpoint, connection, err = t.router.cluster.connectAny(ctx, voters)
	}
	if token := *t.token.Load(); token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
	}
	return ctx, endpoint, connection, err
}
