package concur

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// probeInterval is how long a call waits before each check that its node still responds.
	probeInterval = 500 * time.Millisecond
	// overloadTimeMax is how long a node may reject every call before the client leaves it. Leaving at once would spread a burst.
	overloadTimeMax = time.Second
	// refusalTime is how long a node that has denied its membership is not asked again.
	refusalTime = time.Second
	// idleTimeMax is how long a link is trusted without a response. A write that a NAT drops would have an unknown outcome.
	idleTimeMax = 10 * time.Second
)

// A link is a connection that all namespaces share, and what is known of the node at its end. It adds no credentials to calls.
type link struct {
	*grpc.ClientConn
	cluster   *Cluster
	endpoint  string
	createdAt time.Time
	// retired ends once another link has replaced this one, which has left a check unanswered.
	retired       context.Context
	retire        context.CancelFunc
	isReplacement bool

	failedAt, overloadedSince, respondedAt atomic.Pointer[time.Time]
	lateCheckCount                         atomic.Int32
	// lacksBatchesAt is when the node last refused a batch, as one of release 0.1.2 does.
	lacksBatchesAt atomic.Pointer[time.Time]
	// callCount counts the open calls and streams.
	callCount atomic.Int32
	// maySpread is set once a confirmed member was followed by a non-member, as behind a proxy that chooses a node for each request.
	maySpread atomic.Bool
	// checks maps a namespace to the latest *nodeCheck of the node's membership, and "" to that of its liveness. Late calls add other keys.
	checks sync.Map
}

// A nodeCheck is one anonymous question to a node, which concurrent calls share.
type nodeCheck struct {
	startedAt time.Time
	done      chan struct{}
	err       error
}

func newLink(cluster *Cluster, endpoint string, connection *grpc.ClientConn) *link {
	l := &link{ClientConn: connection, cluster: cluster, endpoint: endpoint, createdAt: time.Now()}
	l.retired, l.retire = context.WithCancel(context.Background())
	l.respondedAt.Store(&l.createdAt)
	// After a reconnection, another node may be at the end.
	go func() {
		for state := l.GetState(); state != connectivity.Shutdown && l.WaitForStateChange(cluster.dialer.Ctx(), state); state = l.GetState() {
			if state == connectivity.Ready {
				l.checks.Clear()
			}
		}
	}()
	return l
}

// verify fails unless the node has responded since its last failure and, unless the namespace is empty, is its member.
func (l *link) verify(ctx context.Context, namespace string) error {
	// The select below would choose at random between an ended context and a finished check.
	if err := ctx.Err(); err != nil {
		return err
	}

	check := l.startCheck(namespace)
	select {
	case <-check.done:
		return check.err
	case <-l.retired.Done():
		return status.Errorf(codes.DeadlineExceeded, "concur: %s does not respond", l.endpoint)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// startCheck returns the latest check with this key, or starts one.
func (l *link) startCheck(namespace string) *nodeCheck {
	if age(*l.respondedAt.Load()) > idleTimeMax {
		l.expireCheck(namespace)
	}

	entry, isKnown := l.checks.Load(namespace)
	if !isKnown {
		entry, isKnown = l.checks.LoadOrStore(namespace, &nodeCheck{startedAt: time.Now(), done: make(chan struct{})})
	}
	check := entry.(*nodeCheck)
	if !isKnown {
		go func() {
			check.err = l.runCheck(namespace)
			if check.err == nil {
				l.respondedAt.Store(new(time.Now()))
			} else {
				time.AfterFunc(refusalTime, func() { l.checks.CompareAndDelete(namespace, check) })
			}
			close(check.done)
		}()
	}
	return check
}

func (c *nodeCheck) hasSucceeded() bool {
	select {
	case <-c.done:
		return c.err == nil
	default:
		return false
	}
}

func (l *link) ask(ctx context.Context, key string) error {
	if namespace, isQuorumCheck := strings.CutPrefix(key, quorumCheck); isQuorumCheck {
		return l.askForQuorum(ctx, namespace)
	}
	if isLivenessCheck(key) {
		_, err := requestLocation(ctx, l.ClientConn, "", new(metadata.MD))
		if code := status.Code(err); rejectionOf(err) == nil && (code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled) {
			return err
		}
		return nil
	}

	// Only a member passes a call on to the namespace's services. A member of a tree says that it is not a store.
	var trailer metadata.MD
	ctx = metadata.NewOutgoingContext(ctx, metadata.Pairs("concur-namespace", key))
	_, err := grpc_health_v1.NewHealthClient(l).Check(ctx, &grpc_health_v1.HealthCheckRequest{}, grpc.Trailer(&trailer))
	if err = withRejection(err, trailer); status.Code(err) == codes.Unimplemented && !lacksMethod(err) {
		return nil
	}
	return err
}

// expireCheck makes the next verification ask again, unless the last question is open or recent.
func (l *link) expireCheck(namespace string) {
	entry, _ := l.checks.Load(namespace)
	if check, ok := entry.(*nodeCheck); ok && time.Since(check.startedAt) >= probeInterval {
		select {
		case <-check.done:
			l.checks.CompareAndDelete(namespace, check)
		default:
		}
	}
}

func (l *link) hasFailedRecently() bool {
	failedAt := l.failedAt.Load()
	return failedAt != nil && time.Since(*failedAt) < penaltyTime
}

// supervise makes a call, and makes its node the last choice if that fails it, or is bad while the call is late.
//
// A call that may be abandoned then fails. A write keeps waiting, because a paused node may still report its outcome.
func (l *link) supervise(ctx context.Context, namespace string, mayAbandon bool, isBad func() bool, send func(context.Context) error) error {
	l.callCount.Add(1)
	defer l.callCount.Add(-1)

	attempt, abandon := context.WithCancel(ctx)
	defer abandon()
	watchdog := time.AfterFunc(probeInterval, func() {
		for attempt.Err() == nil {
			if isBad() {
				l.cluster.recordFailure(l)
				if mayAbandon {
					abandon()
				}
			}
			sleep(attempt, probeInterval)
		}
	})
	defer watchdog.Stop()

	err := send(attempt)
	if status.Code(err) == codes.Canceled && attempt.Err() != nil && ctx.Err() == nil {
		return status.Errorf(codes.Unavailable, "concur: %s does not respond, or has no quorum", l.endpoint)
	}
	l.recordResult(namespace, err)
	return err
}

func (l *link) recordResult(namespace string, err error) {
	if err == nil {
		l.overloadedSince.Store(nil)
		l.respondedAt.Store(new(time.Now()))
		return
	}
	switch code := status.Code(err); {
	case isWrongNode(err) && l.isConfirmed(namespace):
		// A recent confirmation stays: a proxy that spreads requests in turn could send each one after a confirmation to a non-member.
		l.expireCheck(namespace)
		l.maySpread.Store(true)
	case code == codes.Unavailable || code == codes.DeadlineExceeded || lacksMethod(err):
		l.cluster.recordFailure(l)
	case CauseOf(err) == causeOverloaded:
		if since := l.overloadedSince.Load(); since == nil {
			l.overloadedSince.Store(new(time.Now()))
		} else if time.Since(*since) >= overloadTimeMax {
			l.overloadedSince.Store(nil)
			l.cluster.recordFailure(l)
		}
	}
}

// isConfirmed reports whether the node itself, rather than the directory, was asked about its membership.
func (l *link) isConfirmed(namespace string) bool {
	_, isChecked := l.checks.Load(namespace)
	return isChecked && namespace != ""
}
