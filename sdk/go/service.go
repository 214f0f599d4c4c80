package concur

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// registrationCheckTime is the longest wait on one watch, whose member may be cut off.
const registrationCheckTime = 5 * time.Second

// A Service is the registry of one service's instances, which clients in all languages share.
type Service struct {
	// Either store or keyspace is nil.
	store        *clientv3.Client
	keyspace     *Keyspace
	name, prefix string
}

// NewService returns the service with this name. Its keys begin with NAME#service/.
func NewService(store *clientv3.Client, name string) Service {
	prefix := strings.NewReplacer("%", "%25", "#", "%23").Replace(name) + "#service/"
	return Service{store: store, name: name, prefix: prefix}
}

// Discover is like [NewCache], for the instances' values. The cache's keys are their IDs.
//
// In a store that is ordered per key, it polls five times a second, and [Cache.WaitFor] fails.
func (s Service) Discover(ctx context.Context, options CacheOptions) (*Cache, error) {
	store, err := s.openStore(ctx)
	if err != nil {
		return nil, err
	}
	cache, err := openCache(ctx, &Cache{store: store, root: s.prefix, mayPoll: true}, options)
	return cache, withDeniedKeys(err, "the discovery needs to read the prefix %q", s.prefix)
}

// openStore returns the store or the shard that has all keys of the service.
func (s Service) openStore(ctx context.Context) (store *clientv3.Client, err error) {
	store = s.store
	if s.keyspace != nil {
		if store, err = s.keyspace.awaitShardOf(ctx, s.prefix); err != nil {
			return nil, err
		}
	}
	return store, routerOf(store).checkName(s.name, prefixSpan(s.prefix))
}

// Register lists an instance until the registration is closed, or for the TTL after its client
// has been closed or has died. The context limits only this call, which waits through outages.
//
// The instance stays listed through an outage, and returns after a restore or a route's growth, or whenever its lease or its key is lost.
// It replaces an instance with the same ID, which, if it is alive, returns once this one has left.
func (s Service) Register(ctx context.Context, id, value string, ttl time.Duration) (*Registration, error) {
	store, err := s.openStore(ctx)
	if err != nil {
		return nil, err
	}
	r := &Registration{store: store, clientLifetime: store.Ctx(), key: s.prefix + id, value: value}
	list := func() error { return moveToChild(ctx, &r.store, r.list(inBackground(ctx), ttl), span{key: r.key}) }
	if err := outlastOutage(ctx, list); err != nil {
		return nil, r.withDeniedKey(err)
	}

	lifetime, stop := context.WithCancel(inBackground(store.Ctx()))
	var registrar sync.WaitGroup
	registrar.Go(func() { r.keepListed(lifetime) })
	r.close = sync.OnceValue(func() error {
		stop()
		registrar.Wait()
		return r.lease.revoke()
	})
	return r, nil
}

// A Registration keeps one instance of a [Service] listed. It is safe for concurrent use.
type Registration struct {
	clientLifetime context.Context
	key, value     string
	// store and lease belong to keepListed while that runs.
	store     *clientv3.Client
	lease     *renewedLease
	lastError atomic.Pointer[error]
	close     func() error
}

// Err returns why the last attempt to keep the instance listed has failed, or nil if it succeeded.
// The attempts continue until the registration or its client is closed.
func (r *Registration) Err() error {
	if err := r.clientLifetime.Err(); err != nil {
		return err
	} else if last := r.lastError.Load(); last != nil {
		return *last
	}
	return nil
}

// Close removes the instance. After an error, it is removed when its lease expires.
// Later calls return the same result.
func (r *Registration) Close() error { return r.close() }

// list writes the key under a new lease, and replaces any other value.
func (r *Registration) list(ctx context.Context, ttl time.Duration) error {
	lease, err := grantLease(ctx, r.store, ttl, span{key: r.key})
	if err != nil {
		return err
	}
	if _, err := r.store.Put(ctx, r.key, r.value, clientv3.WithLease(lease.id)); err != nil {
		go lease.revoke()
		return err
	}
	r.lease = lease
	return nil
}

func (r *Registration) withDeniedKey(err error) error {
	return withDeniedKeys(err, "the registration needs to read and write the key %q", r.key)
}

func (r *Registration) keepListed(ctx context.Context) {
	for {
		revision, err := r.repair(ctx)
		err = moveToChild(ctx, &r.store, err, span{key: r.key})
		if ctx.Err() != nil {
			return
		} else if err == errMovedToChild {
			continue
		}
		r.lastError.Store(new(r.withDeniedKey(err)))
		if err != nil || !r.awaitDeletion(ctx, revision) {
			sleep(ctx, retryInterval)
		}
	}
}

// repair replaces a lost lease, and writes the key if it is absent. It returns its read's revision.
func (r *Registration) repair(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, registrationCheckTime)
	defer cancel()
	if r.lease.history.Err() != nil || r.lease.store != r.store {
		// A restore may have brought the key back, with an old value and a lease that nobody renews. A child has inherited such a lease.
		r.lease.stopRenewing()
		if err := r.list(ctx, r.lease.ttl); err != nil {
			return 0, err
		}
	}

	listed, err := r.store.Get(ctx, r.key, clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	} else if listed.Count > 0 {
		return listed.Header.GetRevision(), nil
	}

	if r.lease.renewing.Err() != nil {
		lease, err := grantLease(ctx, r.store, r.lease.ttl, span{key: r.key})
		if err != nil {
			return 0, err
		}
		r.lease = lease
	}
	isAbsent := clientv3.Compare(clientv3.Version(r.key), "=", 0)
	put := clientv3.OpPut(r.key, r.value, clientv3.WithLease(r.lease.id))
	_, err = r.store.Txn(ctx).If(isAbsent).Then(put).Commit()
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		r.lease.stopRenewing()
	}
	return listed.Header.GetRevision(), err
}

// awaitDeletion also returns early. It returns false if the watch fails, as in a per-key store.
func (r *Registration) awaitDeletion(ctx context.Context, revision int64) bool {
	ctx, cancel := context.WithTimeout(ctx, registrationCheckTime)
	defer cancel()
	defer context.AfterFunc(r.lease.history, cancel)()
	response := <-r.store.Watch(ctx, r.key, clientv3.WithRev(revision+1), clientv3.WithFilterPut())
	return len(response.Events) > 0 || ctx.Err() != nil
}
