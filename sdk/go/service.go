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
	store  *clientv3.Client
	prefix string
}

// NewService returns the service with this name. Its keys begin with NAME#service/.
func NewService(store *clientv3.Client, name string) Service {
	return Service{store, strings.NewReplacer("%", "%25", "#", "%23").Replace(name) + "#service/"}
}

// Discover is like [NewCache], for the instances' values. The cache's keys are their IDs.
//
// In a store that is ordered per key, it polls five times a second, and [Cache.WaitFor] fails.
func (s Service) Discover(ctx context.Context, options CacheOptions) (*Cache, error) {
	return openCache(ctx, &Cache{store: s.store, root: s.prefix, mayPoll: true}, options)
}

// Register lists an instance until the registration is closed, or for the TTL after its client
// has been closed or has died. The context limits only this call.
//
// The instance stays listed through an outage, and returns whenever its lease or its key is lost.
// It replaces an instance with the same ID, which, if it is alive, returns once this one has left.
func (s Service) Register(ctx context.Context, id, value string, ttl time.Duration) (*Registration, error) {
	lease, err := grantLease(ctx, s.store, ttl)
	if err != nil {
		return nil, err
	}
	r := &Registration{store: s.store, key: s.prefix + id, value: value, lease: lease}
	if _, err := s.store.Put(ctx, r.key, value, clientv3.WithLease(lease.id)); err != nil {
		go lease.revoke()
		return nil, err
	}

	lifetime, stop := context.WithCancel(s.store.Ctx())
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
	store      *clientv3.Client
	key, value string
	// lease belongs to keepListed while that runs.
	lease     *renewedLease
	lastError atomic.Pointer[error]
	close     func() error
}

// Err returns why the last attempt to keep the instance listed has failed, or nil if it succeeded.
// The attempts continue until the registration or its client is closed.
func (r *Registration) Err() error {
	if err := r.store.Ctx().Err(); err != nil {
		return err
	} else if last := r.lastError.Load(); last != nil {
		return *last
	}
	return nil
}

// Close removes the instance. After an error, it is removed when its lease expires.
// Later calls return the same result.
func (r *Registration) Close() error { return r.close() }

func (r *Registration) keepListed(ctx context.Context) {
	for {
		revision, err := r.repair(ctx)
		if ctx.Err() != nil {
			return
		}
		r.lastError.Store(&err)
		if err != nil || !r.awaitDeletion(ctx, revision) {
			sleep(ctx, retryInterval)
		}
	}
}

// repair replaces a lost lease, and writes the key if it is absent. It returns its read's revision.
func (r *Registration) repair(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, registrationCheckTime)
	defer cancel()
	listed, err := r.store.Get(ctx, r.key, clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	} else if listed.Count > 0 {
		return listed.Header.GetRevision(), nil
	}

	if r.lease.renewing.Err() != nil {
		lease, err := grantLease(ctx, r.store, r.lease.ttl)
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
	response := <-r.store.Watch(ctx, r.key, clientv3.WithRev(revision+1), clientv3.WithFilterPut())
	return len(response.Events) > 0 || ctx.Err() != nil
}
