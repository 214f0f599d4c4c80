package concur

// This file chooses the link for a call. An address that has failed is the last choice, and a node must respond before it gets a request.

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// penaltyTime is how long an address that has failed is the last choice.
	penaltyTime = 30 * time.Second
	// firstDialTime is how long a new address may take to connect before the client looks for another way.
	firstDialTime = time.Second
	// balancedLinksMax limits the connections to a load balancer, where only another connection reaches another node.
	balancedLinksMax = 16
	// linkCallsMax is how many open calls and streams fill a link. A node accepts 4,096 by default, and a burst may overshoot.
	linkCallsMax = 1024
)

// An endpointState is what the Cluster knows of one address.
type endpointState struct {
	links []*link
	// current is the index of the link that gets the next call. That link may be still to dial.
	current  int
	failedAt time.Time
	// isOneNode is set once exactly one of several members has advertised the address. Any other may be a load balancer.
	isOneNode bool
}

// connectMember returns a link to one of a namespace's members. If none is reachable at its URL, it looks behind the endpoints.
func (c *Cluster) connectMember(ctx context.Context, urls []string, namespace string) (*link, error) {
	if reachable := c.awaitReachable(ctx, urls); len(reachable) > 0 {
		if !slices.ContainsFunc(reachable, func(url string) bool { return c.linksMax(url) > 1 }) {
			// The directory has named these nodes.
			namespace, reachable = "", c.preferVerified(reachable)
		}
		return c.connectAny(ctx, reachable, namespace)
	}
	found, err := c.connectAny(ctx, c.config.Endpoints, namespace)
	if status.Code(err) != codes.Unavailable || len(urls) == 0 {
		return found, err
	}

	// Only a call reveals why a connection fails.
	cause := "no response"
	if first, _ := c.link(urls[0], 0); first != nil && first.GetState() == connectivity.TransientFailure {
		_, failure := requestLocation(ctx, first.ClientConn, "", new(metadata.MD))
		cause = status.Convert(failure).Message()
	}
	return nil, rejectf(codes.Unavailable, "concur: no member's advertised address is reachable (%v: %s), and no endpoint leads to a member: %v", urls, cause, err)
}

// preferVerified returns the healthy addresses that need no check before a call, if there are any. The others' checks start now.
func (c *Cluster) preferVerified(urls []string) []string {
	var verified []string
	for _, url := range urls {
		if candidate, err := c.link(url, 0); err == nil && !candidate.hasFailedRecently() && candidate.startCheck("").hasSucceeded() {
			verified = append(verified, url)
		}
	}
	if len(verified) == 0 {
		return urls
	}
	return verified
}

// connectAny returns a link whose node responds and, unless the namespace is empty, is its member.
func (c *Cluster) connectAny(ctx context.Context, endpoints []string, namespace string) (*link, error) {
	var cause error
	endpoints = c.healthyFirst(endpoints)
	for _, endpoint := range endpoints {
		for offset := range c.linksMax(endpoint) {
			candidate, err := c.link(endpoint, offset)
			if err != nil {
				return nil, err
			}
			if cause = candidate.verify(ctx, namespace); cause == nil {
				return candidate, nil
			}
			if !isWrongNode(cause) {
				c.recordCallFailure(ctx, candidate)
				break
			}
		}
	}
	return nil, rejectf(codes.Unavailable, "concur: cannot connect to any of %v: %s", endpoints, status.Convert(cause).Message())
}

// awaitReachable returns the addresses that are connected, and dials the others. It waits for new addresses only while none is healthy,
// and for a replaced link only while no other responds. A silent address is returned only if there is no other.
func (c *Cluster) awaitReachable(ctx context.Context, urls []string) []string {
	for {
		var reachable, silent []string
		isDialing, isRedialing, hasHealthy := false, false, false
		for _, url := range urls {
			candidate, err := c.link(url, 0)
			if err != nil {
				continue
			}
			switch state := candidate.GetState(); {
			case state == connectivity.Ready && candidate.isSilent():
				silent = append(silent, url)
			case state == connectivity.Ready:
				reachable = append(reachable, url)
				hasHealthy = hasHealthy || !candidate.hasFailedRecently()
			case state == connectivity.Idle || state == connectivity.Connecting:
				candidate.Connect()
				isNew := time.Since(candidate.createdAt) < firstDialTime
				isDialing = isDialing || isNew && !candidate.isReplacement
				isRedialing = isRedialing || isNew && candidate.isReplacement
			}
		}

		shouldWait := isDialing && !hasHealthy || isRedialing && len(reachable) == 0
		if shouldWait && sleep(ctx, time.Millisecond) {
			continue
		}
		if len(reachable) == 0 {
			return silent
		}
		return reachable
	}
}

// link returns an address's current link, or the one that many places after it. If that is full, it returns a later one.
func (c *Cluster) link(endpoint string, offset int) (*link, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.dialer.Ctx().Err() != nil {
		return nil, rejectf(codes.Canceled, "concur: the cluster's connection is closed")
	}

	state := c.stateOf(endpoint)
	index := (state.current + offset) % balancedLinksMax
	if offset >= balancedLinksMax {
		index = offset
	}
	for index < len(state.links) && state.links[index].callCount.Load() >= linkCallsMax {
		index++
	}
	for len(state.links) <= index {
		connection, err := c.dialer.Dial(endpoint)
		if err != nil {
			return nil, err
		}
		state.links = append(state.links, newLink(c, endpoint, connection))
	}
	return state.links[index], nil
}

func (c *Cluster) linksMax(endpoint string) int {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.stateOf(endpoint).isOneNode {
		return 1
	}

	// The full links may be the only ones that lead to members.
	count := balancedLinksMax
	for _, candidate := range c.stateOf(endpoint).links {
		if candidate.callCount.Load() >= linkCallsMax {
			count += balancedLinksMax
		}
	}
	return count
}

// recordMembers notes the URLs of a namespace's members. Several members advertise one URL if that is their load balancer's.
func (c *Cluster) recordMembers(urls []string) {
	counts := map[string]int{}
	for _, url := range urls {
		counts[hostPort(url)]++
	}

	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, endpoint := range slices.Concat(urls, c.config.Endpoints) {
		if count := counts[hostPort(endpoint)]; count > 0 && len(urls) > 1 {
			c.stateOf(endpoint).isOneNode = count == 1
		}
	}
}

// knownEndpoints returns the configured endpoints, and then the other nodes that are connected, which may outlive them.
func (c *Cluster) knownEndpoints() []string {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	known := slices.Clone(c.config.Endpoints)
	isUsable := func(l *link) bool { return l.GetState() == connectivity.Ready || l.GetState() == connectivity.Idle }
	for endpoint, state := range c.endpoints {
		if !slices.Contains(known, endpoint) && slices.ContainsFunc(state.links, isUsable) {
			known = append(known, endpoint)
		}
	}
	return known
}

// recordCallFailure does not blame a node for a call that the program has cancelled.
func (c *Cluster) recordCallFailure(ctx context.Context, failed *link) {
	if ctx.Err() != context.Canceled {
		c.recordFailure(failed)
	}
}

// recordFailure makes the next call go to another address or, behind a load balancer, to another node.
func (c *Cluster) recordFailure(failed *link) {
	failed.checks.Clear()

	c.mutex.Lock()
	defer c.mutex.Unlock()
	state := c.stateOf(failed.endpoint)
	state.failedAt = time.Now()
	failed.failedAt.Store(new(state.failedAt))
	index := slices.Index(state.links, failed)
	if index >= 0 && !state.isOneNode && failed.GetState() != connectivity.TransientFailure {
		state.current = (index + 1) % balancedLinksMax
	}
}

// healthyFirst sorts a copy of the endpoints by the time of their last failure, if that is recent.
func (c *Cluster) healthyFirst(endpoints []string) []string {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	now := time.Now()
	healthyTime := func(endpoint string) time.Duration { return min(now.Sub(c.stateOf(endpoint).failedAt), penaltyTime) }
	return slices.SortedStableFunc(slices.Values(endpoints), func(a, b string) int { return cmp.Compare(healthyTime(b), healthyTime(a)) })
}

// stateOf needs the mutex.
func (c *Cluster) stateOf(endpoint string) *endpointState {
	if c.endpoints[endpoint] == nil {
		c.endpoints[endpoint] = &endpointState{}
	}
	return c.endpoints[endpoint]
}
