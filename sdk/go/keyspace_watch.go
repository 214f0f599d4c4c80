package concur

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"concur/adminpb"
)

// watchCheckInterval is how often a watch looks for new routes, and asks for progress, which keeps its cursor ahead of compactions.
const watchCheckInterval = 5 * time.Second

// newRouteRefusalsMax lets a watch wait for a new route's users, which it gets only after it has started.
const newRouteRefusalsMax = 24

var errOtherHistory error = &RejectionError{
	Reason: adminpb.Rejection_NAMESPACE_REPLACED,
	status: status.New(codes.NotFound, "the cursor is from another history; read the keys again"),
}

// A ShardEvent is a change of a keyspace's key. Its revisions are those of the namespace Shard.
type ShardEvent struct {
	*clientv3.Event
	Shard string
}

// A KeyspaceWatch delivers each change once, in order within each shard, to one goroutine. It waits through outages.
type KeyspaceWatch struct {
	keyspace *Keyspace
	op       clientv3.Op
	// ctx ends with the watch, and has its error as the cause.
	ctx  context.Context
	stop context.CancelCauseFunc
	// batches has no buffer, so each shard waits for the reader.
	batches   chan eventBatch
	current   eventBatch
	cursor    watchCursor
	histories *shardHistories
	// started has the name of each shard that is or was watched.
	started sync.Map
}

// An eventBatch has a shard's undelivered events before nextRevision.
type eventBatch struct {
	shard        string
	events       []*clientv3.Event
	nextRevision int64
	// inherited is set instead if the shard is a parent that has ended. It has its children's positions.
	inherited watchCursor
}

// Watch watches a key or a range from now, including routes that are added later. It ends with the context, or when it is closed.
func (k *Keyspace) Watch(ctx context.Context, key string, options ...clientv3.OpOption) (*KeyspaceWatch, error) {
	return k.followGrowth(ctx, func() (*KeyspaceWatch, error) { return k.watch(ctx, nil, new(shardHistories), key, options) })
}

// ResumeWatch is like [Keyspace.Watch], from the cursor of a read or a watch of the same keys, in any language.
func (k *Keyspace) ResumeWatch(ctx context.Context, cursor, key string, options ...clientv3.OpOption) (*KeyspaceWatch, error) {
	positions, histories, err := parseCursor(strings.TrimSpace(cursor))
	if err != nil {
		return nil, err
	}
	for name := range positions {
		if err := k.checkKnown(ctx, name); err != nil {
			return nil, err
		}
	}
	return k.watch(ctx, positions, histories, key, options)
}

// checkKnown refuses a name that is neither a present nor a former shard. Only a quorum of the directory can tell.
func (k *Keyspace) checkKnown(ctx context.Context, name string) error {
	for needsQuorum := false; !k.routes.Load().knowsShard(name); needsQuorum = true {
		_, isStale, err := k.fetchRoutes(ctx, needsQuorum)
		if err != nil {
			return err
		}
		if (needsQuorum || !isStale) && !k.routes.Load().knowsShard(name) {
			return replacedError(name)
		}
	}
	return nil
}

// Next waits for an event. The end of its own context loses nothing. Other errors, such as rpctypes.ErrCompacted, end the watch.
func (w *KeyspaceWatch) Next(ctx context.Context) (ShardEvent, error) {
	batch := &w.current
	for len(batch.events) == 0 {
		select {
		case *batch = <-w.batches:
			if batch.inherited != nil {
				delete(w.cursor, batch.shard)
				maps.Copy(w.cursor, batch.inherited)
			} else if len(batch.events) == 0 {
				w.cursor[batch.shard] = position{revision: batch.nextRevision}
			}
		case <-w.ctx.Done():
			return ShardEvent{}, context.Cause(w.ctx)
		case <-ctx.Done():
			return ShardEvent{}, ctx.Err()
		}
	}
	event, next := batch.events[0], w.cursor[batch.shard]
	if batch.events = batch.events[1:]; len(batch.events) == 0 {
		next = position{revision: batch.nextRevision}
	} else if event.Kv.ModRevision == next.revision {
		next.deliveredCount++
	} else {
		next = position{event.Kv.ModRevision, 1}
	}
	w.cursor[batch.shard] = next
	return ShardEvent{event, batch.shard}, nil
}

// Cursor returns the position after the last event that Next has returned.
func (w *KeyspaceWatch) Cursor() string { return w.cursor.format(w.histories) }

// Close ends the watch. Any goroutine may call it.
func (w *KeyspaceWatch) Close() { w.stop(nil) }

// watch starts now if the cursor is nil. Otherwise it starts the shards that the cursor lacks at their first revision.
func (k *Keyspace) watch(ctx context.Context, cursor watchCursor, histories *shardHistories, key string, options []clientv3.OpOption) (*KeyspaceWatch, error) {
	op := clientv3.OpWatch(key, options...)
	if op.Rev() != 0 {
		return nil, rejectf(codes.InvalidArgument, "concur: a keyspace's shards share no revision; use ResumeWatch instead of WithRev")
	}
	splits, err := k.split(ctx, spanOf(op))
	if err != nil {
		return nil, err
	}
	spans, defaultStart := splits[0], position{}
	if cursor != nil {
		spans, defaultStart = k.routes.Load().splitByCursor(spanOf(op), cursor), position{revision: 1}
	}

	w := &KeyspaceWatch{keyspace: k, op: op, batches: make(chan eventBatch), cursor: watchCursor{}, histories: histories}
	// A read accompanies each new stream, and so checks its history.
	w.ctx, w.stop = context.WithCancelCause(histories.attach(ctx))
	var shards []*shardWatch
	for name, keys := range spans {
		w.started.Store(name, true)
		shards = append(shards, &shardWatch{parent: w, name: name, keys: keys, next: cmp.Or(cursor[name], defaultStart)})
	}
	if err := k.locateShards(ctx, len(shards)); err != nil {
		w.stop(err)
		return nil, err
	}
	err = forEach(w.ctx, len(shards), parallelReadsMax, func(_ context.Context, index int) error { return shards[index].openOrStop() })
	if err != nil {
		return nil, err
	}
	for _, s := range shards {
		w.cursor[s.name] = s.next
		go s.forward()
	}
	if !k.routes.Load().covers(spanOf(op)) {
		go w.followRoutes(spanOf(op), k.routes.Load().origins(spans))
	}
	return w, nil
}

// followRoutes adds the oldest shards of each new route.
func (w *KeyspaceWatch) followRoutes(whole span, watched map[string]span) {
	for sleep(w.ctx, watchCheckInterval) {
		_, err := w.keyspace.refresh(w.ctx)
		if err != nil && !isUnavailable(err) {
			w.stop(err)
		}
		for name, keys := range w.keyspace.routes.Load().splitByCursor(whole, nil) {
			if _, isWatched := watched[name]; !isWatched {
				watched[name] = keys
				go w.addShard(name, keys)
			}
		}
	}
}

func (w *KeyspaceWatch) addShard(name string, keys span) {
	s := &shardWatch{parent: w, name: name, keys: keys, next: position{revision: 1}}
	for range newRouteRefusalsMax {
		if err := s.open(); err == nil || s.noteEnd(err) {
			s.forward()
			return
		} else if !sleep(w.ctx, watchCheckInterval) {
			return
		}
	}
	if s.openOrStop() == nil {
		s.forward()
	}
}

// A shardWatch reads its own gRPC stream, because clientv3's watcher would buffer without limit for a slow reader.
type shardWatch struct {
	parent *KeyspaceWatch
	name   string
	keys   span
	// client never changes, so the watch cannot continue in a shard's successor.
	client *clientv3.Client
	// next is the first event that has not been forwarded. The revision 0 means now.
	next position
	// isInherited is true while next is the parent's position, and has not been checked.
	isInherited bool
	// hasEnded is set once the shard is a parent that has no more changes, or was removed.
	hasEnded    bool
	stream      pb.Watch_WatchClient
	closeStream context.CancelFunc
}

// openOrStop waits through outages until the shard has created the watch, or has ended. Any other error ends the whole watch.
func (s *shardWatch) openOrStop() error {
	for w, attempt := s.parent, uint(0); ; attempt++ {
		err := s.open()
		if err == nil || s.noteEnd(err) {
			return nil
		}
		if !isInterruption(err) || !w.keyspace.cluster.backOff(w.ctx, attempt, 0) {
			return s.fail(err)
		}
	}
}

func (s *shardWatch) open() (err error) {
	if s.client == nil {
		if s.client, err = s.parent.keyspace.open(s.parent.ctx, s.name); err != nil {
			return err
		}
	}
	if s.isInherited {
		if err := s.checkInheritance(); err != nil {
			return err
		}
		s.isInherited = false
	}

	// A member without a leader then ends the stream, instead of falling behind silently.
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(s.parent.ctx))
	_, options := recordRequest(Part{Store: s.client})
	stream, err := pb.NewWatchClient(s.client.ActiveConnection()).Watch(ctx, options...)
	if err != nil {
		cancel()
		return err
	}
	s.stream, s.closeStream = stream, cancel
	// The cause of a failed Send comes from Recv.
	stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: s.createRequest()}})
	created, err := s.receive()
	if err != nil {
		return err
	}
	if created.Header.GetRevision() < s.next.revision-1 {
		if err := s.checkHistory(ctx); err != nil {
			cancel()
			return err
		}
	}
	s.next.revision = cmp.Or(s.next.revision, created.Header.GetRevision()+1)
	go func() {
		for sleep(ctx, watchCheckInterval) {
			stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
		}
	}()
	return nil
}

// checkHistory tells a member that lags behind the position from a shard that a restore has taken back before it.
func (s *shardWatch) checkHistory(ctx context.Context) error {
	response, err := s.readAt(ctx, 0)
	if CauseOf(err) == causeShardSplit {
		// A parent refuses the read, and leaves this check to its children.
		return nil
	}
	if err != nil || response.Header.Revision >= s.next.revision-1 {
		return err
	}
	return errOtherHistory
}

// checkInheritance refuses a position that would skip some of a child's changes. It is from before a restore of the parent.
func (s *shardWatch) checkInheritance() error {
	if s.next.revision == 1 {
		return nil
	}
	_, err := s.readAt(s.parent.ctx, s.next.revision-1)
	if errors.Is(err, rpctypes.ErrCompacted) {
		return nil
	}
	if err == nil || errors.Is(err, rpctypes.ErrFutureRev) {
		return errOtherHistory
	}
	return err
}

// readAt reads one key. The read stays a range if the watch is one, because that key may belong to another shard.
func (s *shardWatch) readAt(ctx context.Context, revision int64) (*clientv3.GetResponse, error) {
	end := s.keys.end
	if end != "" {
		end = s.keys.key + "\x00"
	}
	return s.client.Get(ctx, s.keys.key, clientv3.WithRange(end), clientv3.WithCountOnly(), clientv3.WithRev(revision))
}

// noteEnd reports whether the error means that the shard's children continue its position. A watch from now has none yet.
func (s *shardWatch) noteEnd(err error) bool {
	if s.next.revision > 0 && replacedNamespace(err) == s.name {
		s.hasEnded, _ = s.parent.keyspace.awaitChildren(s.parent.ctx, err)
	}
	return s.hasEnded
}

// continueInChildren hands the position to the children that have none. They refuse it as compacted unless it follows the last change.
func (s *shardWatch) continueInChildren() {
	w := s.parent
	spans := w.keyspace.routes.Load().splitOverChildren(spanOf(w.op), s.name)
	inherited := watchCursor{}
	for name := range spans {
		if _, isStarted := w.started.LoadOrStore(name, true); !isStarted {
			inherited[name] = s.next
		}
	}

	select {
	case w.batches <- eventBatch{shard: s.name, inherited: inherited}:
	case <-w.ctx.Done():
		return
	}
	for name := range inherited {
		go func() {
			child := &shardWatch{parent: w, name: name, keys: spans[name], next: s.next, isInherited: true}
			if child.openOrStop() == nil {
				child.forward()
			}
		}()
	}
}

func (s *shardWatch) createRequest() *pb.WatchCreateRequest {
	op := s.parent.op
	request := &pb.WatchCreateRequest{Key: []byte(s.keys.key), RangeEnd: []byte(s.keys.end), StartRevision: s.next.revision, PrevKv: op.IsPrevKV()}
	if op.IsFilterPut() {
		request.Filters = append(request.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if op.IsFilterDelete() {
		request.Filters = append(request.Filters, pb.WatchCreateRequest_NODELETE)
	}
	return request
}

func (s *shardWatch) receive() (*pb.WatchResponse, error) {
	response, err := s.stream.Recv()
	if response.GetCompactRevision() != 0 {
		err = rpctypes.ErrCompacted
	} else if response.GetCanceled() {
		err = cancellationError(response.CancelReason)
		if CauseOf(err) == causeReadOnlyShard {
			err = asRejection(err)
		}
	}
	if err != nil {
		s.closeStream()
	}
	return response, err
}

func isInterruption(err error) bool {
	code := status.Code(withStatus(err))
	return err == io.EOF || code == codes.Unavailable || code == codes.Internal || CauseOf(err) == causeOverloaded
}

func (s *shardWatch) forward() {
	for s.parent.ctx.Err() == nil && !s.hasEnded {
		response, err := s.receive()
		if isInterruption(err) && s.parent.keyspace.cluster.backOff(s.parent.ctx, 2, 0) {
			s.openOrStop()
		} else if err != nil {
			if !s.noteEnd(err) {
				s.fail(err)
			}
		} else if batch := s.undelivered(response); batch.nextRevision > s.next.revision {
			s.next = position{revision: batch.nextRevision}
			select {
			case s.parent.batches <- batch:
			case <-s.parent.ctx.Done():
			}
		}
	}
	if s.hasEnded {
		s.continueInChildren()
	}
}

// undelivered drops the events before the position. A response has whole revisions, and one without events reports progress.
func (s *shardWatch) undelivered(response *pb.WatchResponse) eventBatch {
	batch := eventBatch{shard: s.name, nextRevision: response.Header.GetRevision() + 1}
	for index, event := range response.Events {
		revision := event.Kv.ModRevision
		if batch.nextRevision = revision + 1; revision > s.next.revision || revision == s.next.revision && index >= s.next.deliveredCount {
			batch.events = append(batch.events, event)
		}
	}
	return batch
}

// fail ends the whole watch, and returns its first error.
func (s *shardWatch) fail(err error) error {
	s.parent.stop(fmt.Errorf("concur: shard %q: %w", s.name, rpctypes.Error(err)))
	return context.Cause(s.parent.ctx)
}
