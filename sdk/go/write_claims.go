package concur

// This file lets the functions of one client take turns without the store's log.
//
// A function claims the keys that it writes, from its first commit until it ends. A later function
// that has read such a key would conflict, so it sends no commit, and waits for its turn instead.
// Claims only avoid wasted commands: the commit's conditions alone make a function serializable.

import (
	"context"
	"sync"
	"time"
)

const (
	// After localWaitMax, a function waits in the store's queue instead.
	localWaitMax = time.Second
	// rivalMemory is how long a conflict with another client sends functions to the store's queue,
	// which orders the functions of all clients.
	rivalMemory = 5 * time.Second
)

// writeClaims has the claims on one store's keys.
type writeClaims struct {
	mutex sync.Mutex
	// latest has each key's last claim.
	latest      map[string]*writeClaim
	rivalSeenAt time.Time
}

type writeClaim struct {
	claims  *writeClaims
	written []span
	// released is closed when the function ends.
	released chan struct{}
}

// claim also returns the earlier claims on the keys that the part has read.
func (w *writeClaims) claim(p *partState) (_ *writeClaim, earlier []*writeClaim) {
	claim := &writeClaim{claims: w, written: p.writtenSpans(), released: make(chan struct{})}
	w.mutex.Lock()
	defer w.mutex.Unlock()

	for _, read := range p.readSpans() {
		if other := w.latest[read.key]; other != nil {
			earlier = append(earlier, other)
		}
	}
	if w.latest == nil {
		w.latest = map[string]*writeClaim{}
	}
	for _, written := range claim.written {
		w.latest[written.key] = claim
	}
	return claim, earlier
}

// awaitRelease returns false if the function should wait in the store's queue instead.
func (w *writeClaims) awaitRelease(ctx context.Context, earlier []*writeClaim) bool {
	if w.hasRival() {
		return false
	}
	wait := localWaitMax
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()

	for _, claim := range earlier {
		select {
		case <-claim.released:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// noteRival records that a function has conflicted although it had its turn in this client.
func (w *writeClaims) noteRival() {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.rivalSeenAt = time.Now()
}

func (w *writeClaims) hasRival() bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return time.Since(w.rivalSeenAt) < rivalMemory
}

func (c *writeClaim) release() {
	c.claims.mutex.Lock()
	defer c.claims.mutex.Unlock()
	for _, written := range c.written {
		if c.claims.latest[written.key] == c {
			delete(c.claims.latest, written.key)
		}
	}
	close(c.released)
}
