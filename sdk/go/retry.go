package concur

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur/adminpb"
)

// outdatedNodesMax is how many nodes may lack a method before its call fails.
const outdatedNodesMax = 4

// A retryState decides whether one call is sent again.
type retryState struct {
	cluster      *Cluster
	isIdempotent bool
	attempt      uint
	// mayBeApplied is set once an attempt has had an unknown outcome.
	mayBeApplied bool
}

// awaitRetry reports whether a retry after err is safe and may succeed. If so, it has backed off.
func (r *retryState) awaitRetry(ctx context.Context, err error) bool {
	shouldRetry, pushback := status.Code(err) == codes.Unavailable, time.Duration(0)
	shouldRetry = shouldRetry || lacksMethod(err) && r.attempt < outdatedNodesMax
	if rejection := rejectionOf(err); rejection != nil {
		pushback = rejection.pushback
		shouldRetry = shouldRetry || pushback > 0 || rejection.Reason == adminpb.Rejection_NOT_MEMBER
	} else {
		r.mayBeApplied = true
		shouldRetry = (shouldRetry || isLostResponse(err)) && r.isIdempotent
	}
	r.attempt++
	return shouldRetry && r.attempt < r.cluster.config.MaxUnaryRetries && r.cluster.backOff(ctx, r.attempt-1, pushback)
}

// finalError is the call's result. A rejection of the last attempt says nothing about the earlier ones.
func (r *retryState) finalError(err error) error {
	if rejection := rejectionOf(err); rejection != nil && r.mayBeApplied && rejection.Reason != adminpb.Rejection_NAMESPACE_REPLACED {
		if caused, ok := errors.AsType[*causedError](err); ok {
			return caused
		}
		return rejection.status.Err()
	}
	return err
}

// backOff waits exponentially, with jitter. It returns false if the context ends or the cluster is closed.
func (c *Cluster) backOff(ctx context.Context, attempt uint, atLeast time.Duration) bool {
	delay := max(10*time.Millisecond<<min(attempt, 6), atLeast)
	select {
	case <-time.After(delay + rand.N(delay/2)):
		return true
	case <-ctx.Done():
	case <-c.dialer.Ctx().Done():
	}
	return false
}
