package concur

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

const (
	renewalsPerTTL = 3
	// A renewal without a reply is sent again this often per TTL, in case its member hangs.
	hedgesPerTTL = 9
	// Timers stop while the machine is suspended, so even a long lease checks its age this often.
	leaseCheckIntervalMax = 5 * time.Second
	revokeTimeMax         = 5 * time.Second
	// retryInterval is the pause of a background task after a failure.
	retryInterval = 200 * time.Millisecond
)

// A renewedLease is a lease that renews itself until it is revoked.
//
// etcd's concurrency.Session counts its TTL from a renewal's reply, and so may outlast the lease.
// It also gives up in an outage, although no lease expires without a quorum.
type renewedLease struct {
	store *clientv3.Client
	id    clientv3.LeaseID
	ttl   time.Duration
	// keys are those that the lease is for.
	keys []span
	// history ends when the store is restored or recovered, or the client is closed.
	history context.Context
	// renewing also ends once the lease is known to be gone.
	renewing     context.Context
	stopRenewing context.CancelFunc
	// held also ends, for good, one TTL after the last successful renewal was sent.
	held context.Context
}

// grantLease rounds the TTL up to whole seconds. The context limits only the grant.
func grantLease(ctx context.Context, store *clientv3.Client, ttl time.Duration, keys ...span) (*renewedLease, error) {
	ttlSeconds, err := wholeSeconds(ttl)
	if err != nil {
		return nil, err
	}
	sentAt := time.Now()
	granted, err := store.Grant(inBackground(ctx), ttlSeconds)
	if err != nil {
		return nil, err
	}

	l := &renewedLease{store: store, id: granted.ID, ttl: time.Duration(granted.TTL) * time.Second, keys: keys, history: store.Ctx()}
	if router := routerOf(store); router != nil {
		l.history = cmp.Or(router.lessor.historyOf(l.id), router.currentHistory()).ctx
	}
	l.renewing, l.stopRenewing = context.WithCancel(l.history)
	held, expire := context.WithCancel(l.renewing)
	l.held = held
	go l.keepAlive(sentAt, expire)
	return l, nil
}

func (l *renewedLease) keepAlive(renewedAt time.Time, expire context.CancelFunc) {
	hedges := time.NewTicker(min(l.ttl/hedgesPerTTL, leaseCheckIntervalMax))
	defer hedges.Stop()
	expiry := time.AfterFunc(l.ttl-age(renewedAt), expire)
	defer expiry.Stop()

	renewals := make(chan time.Time)
	for {
		select {
		case <-l.renewing.Done():
			return
		case sentAt := <-renewals:
			if sentAt.After(renewedAt) {
				renewedAt = sentAt
			}
		case <-hedges.C:
			if age(renewedAt) >= l.ttl/renewalsPerTTL {
				go l.renew(renewals)
			}
		}
		expiry.Reset(l.ttl - age(renewedAt))
	}
}

// renew reports the time at which it sent a successful renewal.
func (l *renewedLease) renew(renewals chan<- time.Time) {
	ctx, cancel := context.WithTimeout(l.renewing, min(l.ttl, time.Minute))
	defer cancel()

	sentAt := time.Now()
	_, err := l.store.KeepAliveOnce(ctx, l.id)
	if errors.Is(err, rpctypes.ErrLeaseNotFound) || CauseOf(err) == causeShardSplit {
		l.stopRenewing()
	} else if err == nil {
		select {
		case renewals <- sentAt:
		case <-ctx.Done():
		}
	}
}

// revoke deletes the lease's keys. After an error, the lease expires instead.
func (l *renewedLease) revoke() error {
	l.stopRenewing()
	ctx, cancel := context.WithTimeout(inBackground(l.store.Ctx()), min(l.ttl, revokeTimeMax))
	defer cancel()
	_, err := l.store.Revoke(ctx, l.id)
	// A child has inherited the lease with its keys, so the next holder would wait for the TTL.
	if child, _ := findChild(ctx, l.store, err, l.keys...); child != nil {
		_, err = child.Revoke(ctx, l.id)
	}
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil
	}
	return err
}

// age includes the time for which the machine was suspended, which only the wall clock counts.
func age(instant time.Time) time.Duration {
	return max(time.Since(instant), time.Since(instant.Round(0)))
}

func wholeSeconds(ttl time.Duration) (int64, error) {
	// A bare number, such as 10, is a Duration of nanoseconds.
	if ttl < time.Millisecond {
		const message = "concur: the TTL is %v, but must be at least 1ms, such as 10*time.Second"
		return 0, rejectf(codes.InvalidArgument, message, ttl)
	}
	return int64((ttl-1)/time.Second) + 1, nil
}

// isTransient reports whether an idempotent call to the store may succeed when it is repeated.
func isTransient(store *clientv3.Client, err error) bool {
	return store.Ctx().Err() == nil && (isInterruption(err) || IsOutcomeUnknown(err) || errors.Is(err, errRestored))
}
