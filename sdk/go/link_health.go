package concur

// This file tells a slow node from a bad one, once a call is late. A slow call alone proves nothing.
//
// A node is hung if it leaves a trivial call unanswered. Its connection may also be the fault, as after a NAT has forgotten it, so the
// client dials again. A member is cut off if it reports that it has no quorum, while another has one.

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"concur/adminpb"
)

const (
	// hangCheck is the key of the liveness checks during slow calls, for which new calls do not wait. It is no valid namespace.
	hangCheck = "@hang"
	// quorumCheck precedes a namespace in the key of the checks that a member has a quorum.
	quorumCheck = "@quorum/"
	// probeMethod is the native API's Locate. With the metadata concur-probe, only a member with a quorum answers it.
	probeMethod = "/concur.v1.Directory/Locate"
)

// recheck asks the node again, unless its last answer is recent.
func (l *link) recheck(key string) error {
	l.expireCheck(key)
	return l.verify(context.Background(), key)
}

func (l *link) askForQuorum(ctx context.Context, namespace string) error {
	var trailer metadata.MD
	ctx = metadata.NewOutgoingContext(ctx, metadata.Pairs("concur-probe", "true"))
	// The requests of both Locate calls have the same encoding.
	err := l.Invoke(ctx, probeMethod, &adminpb.LocateRequest{Namespace: namespace}, &emptypb.Empty{}, grpc.Trailer(&trailer))
	return withRejection(err, trailer)
}

func (l *link) isHung() bool { return status.Code(l.recheck(hangCheck)) == codes.DeadlineExceeded }

func (l *link) isCutOff(located *location) bool {
	lacksQuorum := CauseOf(l.recheck(quorumCheck+located.name)) == causeNoQuorum
	return lacksQuorum && l.cluster.hasQuorumAtAny(located.voters, located.name)
}

func (c *Cluster) hasQuorumAtAny(voters []string, namespace string) bool {
	results := make(chan bool, len(voters))
	for _, url := range voters {
		go func() {
			voter, err := c.link(url, 0)
			results <- err == nil && voter.recheck(quorumCheck+namespace) == nil
		}()
	}
	for range voters {
		if <-results {
			return true
		}
	}
	return false
}

// runCheck asks the question with this key. If a liveness check gets no answer, it replaces the link.
func (l *link) runCheck(key string) error {
	ctx, cancel := context.WithTimeout(l.cluster.dialer.Ctx(), nodeTimeout)
	defer cancel()

	wasReady := l.GetState() == connectivity.Ready
	lateness := time.AfterFunc(probeInterval, func() {
		l.lateCheckCount.Add(1)
		context.AfterFunc(ctx, func() { l.lateCheckCount.Add(-1) })
		if wasReady {
			// The other connections may share its fate. Finding that out for one after the other would take too long.
			l.cluster.checkAllLinks()
		}
	})
	defer lateness.Stop()

	err := l.ask(ctx, key)
	if status.Code(err) == codes.DeadlineExceeded && wasReady && isLivenessCheck(key) {
		l.cluster.replaceLink(l)
	}
	return err
}

// isSilent reports whether the node is late with the answer to a check.
func (l *link) isSilent() bool { return l.lateCheckCount.Load() > 0 }

func isLivenessCheck(key string) bool { return key == "" || key == hangCheck }

// checkAllLinks starts a liveness check on each link. The checks that are late in turn must not start another round.
func (c *Cluster) checkAllLinks() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if time.Since(c.linksCheckedAt) < nodeTimeout {
		return
	}

	c.linksCheckedAt = time.Now()
	for _, state := range c.endpoints {
		for _, l := range state.links {
			if l.GetState() == connectivity.Ready {
				go l.recheck(hangCheck)
			}
		}
	}
}

// replaceLink gives new calls another connection to the address. It becomes ready only if the node responds.
func (c *Cluster) replaceLink(hung *link) {
	c.recordFailure(hung)

	c.mutex.Lock()
	defer c.mutex.Unlock()
	links := c.stateOf(hung.endpoint).links
	index := slices.Index(links, hung)
	if index < 0 || c.dialer.Ctx().Err() != nil {
		return
	}
	connection, err := c.dialer.Dial(hung.endpoint)
	if err != nil {
		return
	}
	links[index] = newLink(c, hung.endpoint, connection)
	links[index].isReplacement = true
	links[index].maySpread.Store(hung.maySpread.Load())
	hung.retire()

	// A paused node may still report the outcome of a write.
	go func() {
		defer hung.Close()
		for sleep(c.dialer.Ctx(), nodeTimeout) && hung.callCount.Load() > 0 {
		}
	}()
}
