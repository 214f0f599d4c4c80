package concur

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// Namespace locates a store, logs in at one of its members, and returns its client. The empty name means "default".
//
// The client maintains its own endpoints. It belongs to the namespace that has the name now; see [ErrNamespaceReplaced].
// It stays open until it or the Cluster is closed.
func (c *Cluster) Namespace(ctx context.Context, name string) (*clientv3.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, c.config.DialTimeout)
	defer cancel()
	return c.awaitNamespace(ctx, name, false)
}

func (c *Cluster) awaitNamespace(ctx context.Context, name string, isShard bool) (*clientv3.Client, error) {
	retry := retryState{cluster: c, isIdempotent: true}
	for {
		client, err := c.openNamespace(ctx, name, isShard)
		if err == nil || !retry.awaitRetry(ctx, err) {
			return client, clientv3.ContextError(ctx, err)
		}
	}
}

// A namespaceRouter keeps a client's endpoints current, and intercepts its calls.
type namespaceRouter struct {
	cluster *Cluster
	name    string
	id      string
	// isShard means that the calls use a [sharedTransport].
	isShard bool
	// client is nil while clientv3.New logs in, and loginError is the unconverted error of that login.
	client     atomic.Pointer[clientv3.Client]
	loginError atomic.Pointer[error]
	// preferred serves the reads below Strong, unless it is nil.
	preferred atomic.Pointer[grpc.ClientConn]
	// preferredFailedAt starts a period in which the voters serve them.
	preferredFailedAt atomic.Pointer[time.Time]
	// isReplaced is set once a call has failed with ErrNamespaceReplaced.
	isReplaced atomic.Bool
	// firstToken is a read token from before the first watch.
	firstToken atomic.Pointer[string]
	// ticket is for the transactions that have this home.
	ticket atomic.Pointer[ticket]

	// wake asks follow for a lookup.
	wake       chan struct{}
	mutex      sync.Mutex
	nextLookup *lookup
}

// A lookup is one search for the namespace, which concurrent calls share.
type lookup struct {
	done chan struct{}
	err  error
}

func (c *Cluster) openNamespace(ctx context.Context, name string, isShard bool) (*clientv3.Client, error) {
	found, err := c.locate(ctx, name, 0, c.knownEndpoints())
	if err != nil {
		return nil, err
	}
	r := &namespaceRouter{cluster: c, name: found.name, id: strconv.FormatUint(found.id, 10), isShard: isShard, wake: make(chan struct{}, 1)}
	r.nextLookup = &lookup{done: make(chan struct{})}

	lifetime, cancel := context.WithCancel(context.WithValue(c.dialer.Ctx(), routerKey{}, r))
	config := c.config
	config.Endpoints, config.Context, config.AutoSyncInterval = found.voters, lifetime, 0
	// Chained interceptors run inside clientv3's own, so they see each attempt and each login.
	config.DialOptions = append(slices.Clip(config.DialOptions),
		grpc.WithChainUnaryInterceptor(r.interceptCall), grpc.WithChainStreamInterceptor(r.interceptStream), grpc.WithIdleTimeout(0))
	if isShard {
		shared := &sharedTransport{router: r, firstVoters: found.voters}
		shared.token.Store(new(config.Token))
		config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(shared.interceptCall), grpc.WithChainStreamInterceptor(shared.interceptStream))
	}
	detach := context.AfterFunc(ctx, cancel)
	client, err := clientv3.New(config)
	if !detach() && err == nil {
		client.Close()
		err = ctx.Err()
	}
	if err != nil {
		cancel()
		if loginError := r.loginError.Load(); loginError != nil {
			err = *loginError
		}
		return nil, err
	}
	// SetEndpoints would race with a connection that leaves the idle state, so it leaves now and never returns. A shard's never leaves.
	if !isShard {
		client.ActiveConnection().Connect()
	}
	client.Watcher = &orderedWatcher{Watcher: client.Watcher, closed: make(chan struct{})}
	r.client.Store(client)
	r.setPreferred(found.preferred)
	watcher := client.Watcher
	go func() {
		defer cancel()
		r.follow(found)
		r.setPreferred("")
		// Otherwise the client's own Close is running, and would fail on a closed connection.
		if lifetime.Err() != nil {
			watcher.Close()
			client.ActiveConnection().Close()
		}
	}()
	return client, nil
}

// follow locates the namespace on request, periodically, and every second while no voter is connected. It ends with the client.
func (r *namespaceRouter) follow(current *location) {
	client, config := r.client.Load(), &r.cluster.config
	ticks := time.Tick(min(time.Second, config.AutoSyncInterval))
	for locatedAt := time.Now(); ; {
		// The voters know best, and may outlive the configured endpoints.
		endpoints := slices.Concat(current.voters, config.Endpoints)
		select {
		case <-client.Ctx().Done():
			return
		case <-ticks:
			if time.Since(locatedAt) < config.AutoSyncInterval && (r.isShard || client.ActiveConnection().GetState() == connectivity.Ready) {
				continue
			}
		case <-r.wake:
			// The node that responded last may be cut off, and name former members.
			rand.Shuffle(len(endpoints), func(i, j int) { endpoints[i], endpoints[j] = endpoints[j], endpoints[i] })
		}
		r.mutex.Lock()
		pending := r.nextLookup
		r.nextLookup = &lookup{done: make(chan struct{})}
		r.mutex.Unlock()

		found, err := r.cluster.locate(client.Ctx(), current.name, current.id, endpoints)
		if err == nil {
			if !slices.Equal(found.voters, client.Endpoints()) {
				client.SetEndpoints(found.voters...)
			}
			if found.preferred != current.preferred {
				r.setPreferred(found.preferred)
			}
			current = found
		}
		locatedAt, pending.err = time.Now(), err
		close(pending.done)
		r.cluster.backOff(client.Ctx(), 2, 0)
	}
}

// requestLookup returns a lookup that starts after this call.
func (r *namespaceRouter) requestLookup() *lookup {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	select {
	case r.wake <- struct{}{}:
	default:
	}
	return r.nextLookup
}

func (r *namespaceRouter) setPreferred(endpoint string) {
	var connection *grpc.ClientConn
	// After an error, the voters serve all reads.
	if endpoint != "" && r.isShard {
		connection, _ = r.cluster.connection(endpoint)
	} else if endpoint != "" {
		connection, _ = r.client.Load().Dial(endpoint)
	}
	if former := r.preferred.Swap(connection); former != nil && !r.isShard {
		former.Close()
	}
}

// usablePreferred returns the preferred member's connection, or nil. It connects at the first use.
func (r *namespaceRouter) usablePreferred() *grpc.ClientConn {
	connection, failedAt := r.preferred.Load(), r.preferredFailedAt.Load()
	if connection == nil || failedAt != nil && time.Since(*failedAt) < 10*time.Second {
		return nil
	}
	if connection.GetState() != connectivity.Ready {
		connection.Connect()
		return nil
	}
	return connection
}
