package concur

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"concur/adminpb"
)

const defaultNamespace = "default"

// routeLocationAgeMax is how long the locations that came with a keyspace's routes serve instead of a lookup.
const routeLocationAgeMax = 5 * time.Second

// A location identifies a namespace, and the nodes that may receive its keys.
type location struct {
	name string
	id   uint64
	// ancestors has the ids before the namespace's recoveries and restores. It includes those that the client has followed, which a
	// restored cluster may not list.
	ancestors []uint64
	// history is 0 after a creation, and rises with each recovery and restore. It is nil if the node has named none.
	history *uint64
	// voters holds sorted client URLs, and is never empty.
	voters []string
	// voterCount also counts the voters that share a URL.
	voterCount int
	// preferred is the first configured endpoint that is a voter or an observer, if any.
	preferred string
}

// An outdatedError says that the reachable nodes name an earlier namespace than the client knows, or cannot tell yet.
type outdatedError struct{ error }

func (e outdatedError) GRPCStatus() *status.Status { return status.Convert(e.error) }

// locate asks the endpoints in turn, without credentials, until one knows the namespace.
// Unless known is nil, it accepts only that namespace, a successor or a later restore.
func (c *Cluster) locate(ctx context.Context, name string, known *location, endpoints []string) (*location, error) {
	var failure, absence, pending error
	var outdated []string
	var restored *location
	for _, endpoint := range c.healthyFirst(endpoints) {
		connection, err := c.link(endpoint, 0)
		if err != nil {
			return nil, err
		}
		var header metadata.MD
		response, err := requestLocation(ctx, connection.ClientConn, name, &header)
		switch code := status.Code(err); {
		case err == nil && (known == nil || known.id == response.NamespaceId || known.isPredecessorOf(response, historyOf(header))):
			return c.resolveLocation(response, header, known)
		case err == nil && known.precedesRestore(response, historyOf(header)):
			// While any node has the known id, this may be an earlier namespace of the same name.
			if found, err := c.resolveLocation(response, header, known); err == nil {
				restored = found
			} else {
				pending = err
			}
		case err == nil && slices.Contains(header["concur-history"], "provisional"):
			pending = status.Errorf(codes.Unavailable, "concur: the restore of namespace %q at %s has no quorum yet", name, endpoint)
		case err == nil && slices.Contains(known.ancestors, response.NamespaceId):
			outdated = append(outdated, endpoint)
		case known != nil && (err == nil || reasonOf(err) == adminpb.Rejection_NOT_FOUND):
			// This node's copy of the directory may be outdated, so the others are asked too.
			absence = replacedError(name)
		case code == codes.NotFound:
			absence = err
		case code == codes.Unimplemented:
			failure = status.Errorf(code, "concur: %s has no administration API: use the client port of a current Concur node", endpoint)
		default:
			c.recordCallFailure(ctx, connection)
			failure = status.Errorf(codes.Unavailable, "concur: cannot locate namespace %q: %s: %s", name, endpoint, status.Convert(err).Message())
		}
	}
	if restored != nil {
		return restored, nil
	}
	if pending != nil {
		return nil, outdatedError{pending}
	}

	// A group's own voters cannot all have missed it. Their cluster was then started afresh.
	isUnheard := func(voter string) bool { return !slices.Contains(outdated, voter) }
	if known != nil && !slices.ContainsFunc(known.voters, isUnheard) {
		return nil, replacedError(name)
	}
	if absence != nil {
		return nil, absence
	}
	if len(outdated) > 0 {
		const message = "concur: %s has not learned that namespace %q was restored or recovered"
		return nil, outdatedError{status.Errorf(codes.Unavailable, message, outdated[0], name)}
	}
	return nil, failure
}

// isPredecessorOf reports whether another namespace is a successor. A cluster's restore may have brought this id back, and a
// node of the former cluster then lists it under an id that the client has left.
func (l *location) isPredecessorOf(other *adminpb.LocateResponse, history *uint64) bool {
	isEarlier := history != nil && l.history != nil && *history < *l.history
	return slices.Contains(other.PredecessorIds, l.id) && !(isEarlier && slices.Contains(l.ancestors, other.NamespaceId))
}

// precedesRestore reports whether a namespace that does not list this one was restored after it, from an older backup or under a
// missing name.
func (l *location) precedesRestore(other *adminpb.LocateResponse, history *uint64) bool {
	if history == nil || l.history == nil || *history <= *l.history {
		return false
	}
	// One that was created again has a later history only after a recovery or a restore, and then lists its own first id.
	isAncestor := func(id uint64) bool { return slices.Contains(l.ancestors, id) }
	return len(other.PredecessorIds) == 0 || isAncestor(other.NamespaceId) || slices.ContainsFunc(other.PredecessorIds, isAncestor)
}

func historyOf(header metadata.MD) *uint64 {
	history, err := strconv.ParseUint(strings.Join(header["concur-history"], ","), 10, 64)
	if err != nil {
		return nil
	}
	return &history
}

// locateKeyspace asks the endpoints in turn, without credentials, until one knows the keyspace.
func (c *Cluster) locateKeyspace(ctx context.Context, name string, needsQuorum bool, endpoints []string) (*versionedRoutes, error) {
	headers := metadata.MD{}
	if needsQuorum {
		headers.Set("concur-level", string(Strong))
	}

	var failure, refusal error
	for _, endpoint := range c.healthyFirst(endpoints) {
		connection, err := c.link(endpoint, 0)
		if err != nil {
			return nil, err
		}
		callContext, cancel := context.WithTimeout(metadata.NewOutgoingContext(ctx, headers), nodeTimeout)
		request, requestedAt := &adminpb.LocateKeyspaceRequest{Keyspace: name}, time.Now()
		response, err := adminpb.NewAdminClient(connection).LocateKeyspace(callContext, request, grpc.MaxCallRecvMsgSize(math.MaxInt32))
		cancel()
		switch status.Code(err) {
		case codes.OK:
			return newVersionedRoutes(response, requestedAt), nil
		case codes.NotFound, codes.InvalidArgument:
			refusal = err
		case codes.Unimplemented:
			refusal = cmp.Or(refusal, status.Errorf(codes.Unimplemented, "concur: %s has no administration API: use the client port of a current Concur node", endpoint))
		default:
			c.recordCallFailure(ctx, connection)
			failure = status.Errorf(codes.Unavailable, "concur: cannot locate keyspace %q: %s: %s", name, endpoint, status.Convert(err).Message())
		}
	}
	return nil, cmp.Or(refusal, failure)
}

func newVersionedRoutes(response *adminpb.LocateKeyspaceResponse, requestedAt time.Time) *versionedRoutes {
	routes := &versionedRoutes{
		routeMap:     routeMap{},
		version:      []uint64{response.History, response.Version},
		isStale:      response.IsStale,
		shards:       map[string]*adminpb.LocateResponse{},
		requestedAt:  requestedAt,
		parents:      map[string]string{},
		formerShards: map[string]bool{},
	}
	for _, route := range response.Routes {
		for _, shard := range route.Shards {
			routes.routeMap[string(route.Prefix)] = append(routes.routeMap[string(route.Prefix)], shard.Namespace)
			routes.shards[shard.Namespace] = shard
		}

		var generations [][]string
		for _, earlier := range route.EarlierRoutes {
			generations = append(generations, earlier.Shards)
		}
		routes.addFormerShards(string(route.Prefix), generations)
	}
	return routes
}

// locateInRoutes returns the location that came with recent, confirmed routes, or nil.
//
// Routes name no history. The next lookup supplies it, but a shard with predecessors needs it at once, to tell them from a later restore.
func (c *Cluster) locateInRoutes(routes *versionedRoutes, name string) *location {
	shard := routes.shards[name]
	if shard == nil || len(shard.PredecessorIds) > 0 || routes.isStale || age(routes.requestedAt) > routeLocationAgeMax {
		return nil
	}
	// A shard that is starting has no members yet.
	found, _ := c.resolveLocation(shard, nil, nil)
	return found
}

func requestLocation(ctx context.Context, connection *grpc.ClientConn, name string, header *metadata.MD) (*adminpb.LocateResponse, error) {
	// The caller's metadata may hold credentials.
	ctx, cancel := context.WithTimeout(metadata.NewOutgoingContext(ctx, metadata.MD{}), nodeTimeout)
	defer cancel()
	var trailer metadata.MD
	response, err := adminpb.NewAdminClient(connection).Locate(ctx, &adminpb.LocateRequest{Namespace: name}, grpc.Header(header), grpc.Trailer(&trailer))
	return response, withRejection(err, trailer)
}

// resolveLocation chooses the addresses to dial. Unless known is nil, the response continues that namespace.
func (c *Cluster) resolveLocation(response *adminpb.LocateResponse, header metadata.MD, known *location) (*location, error) {
	found := &location{name: response.Namespace, id: response.NamespaceId, ancestors: response.PredecessorIds, history: historyOf(header)}
	if known != nil {
		ids := slices.Concat(found.ancestors, known.ancestors, []uint64{known.id})
		slices.Sort(ids)
		found.ancestors = slices.Compact(ids)
	}

	// The header means that a member has responded, in a cluster without a directory.
	isDirect := len(header["concur-direct"]) > 0
	preferredIndex := len(c.config.Endpoints)
	var urls []string
	for _, member := range response.Members {
		if member.IsVoter {
			found.voterCount++
		}
		if !c.mayDial(member.ClientUrl) {
			continue
		}
		urls = append(urls, member.ClientUrl)
		if member.IsVoter {
			found.voters = append(found.voters, member.ClientUrl)
		}
		isMember := func(endpoint string) bool { return hostPort(endpoint) == hostPort(member.ClientUrl) }
		if index := slices.IndexFunc(c.config.Endpoints[:preferredIndex], isMember); index >= 0 {
			preferredIndex, found.preferred = index, member.ClientUrl
		}
	}
	c.recordMembers(urls)
	if found.preferred == "" && isDirect {
		// The advertised addresses may be unreachable, as behind a container's port mapping.
		found.voters, found.preferred = slices.Clone(c.config.Endpoints), c.config.Endpoints[0]
	}
	if len(found.voters) == 0 {
		return nil, status.Errorf(codes.Unavailable, "concur: no voter of namespace %q advertises a usable client URL; a client with TLS needs https", found.name)
	}
	slices.Sort(found.voters)
	return found, nil
}

// hostPort is the form in which addresses are compared. They are dialled as written.
func hostPort(endpoint string) string {
	return strings.TrimPrefix(strings.TrimPrefix(strings.ToLower(endpoint), "http://"), "https://")
}
