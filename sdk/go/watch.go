package concur

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// An orderedWatcher drops the events that precede a watch's position.
//
// clientv3 resumes a watch that has had no event at the revision of its creation, and so delivers a change from before the watch.
// That revision may also be compacted by then. So every watch asks for progress notifications, which a node also sends when it stops.
type orderedWatcher struct {
	clientv3.Watcher
	closed    chan struct{}
	closeOnce sync.Once
	// hasRequestedProgress is set once the program expects responses without events.
	hasRequestedProgress atomic.Bool
}

func (w *orderedWatcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	operation := clientv3.OpWatch(key, options...)
	nextRevision, wantsCreation := operation.Rev(), operation.IsCreatedNotify()
	responses := w.Watcher.Watch(ctx, key, append(slices.Clip(options), clientv3.WithCreatedNotify(), clientv3.WithProgressNotify())...)
	filtered := make(chan clientv3.WatchResponse, 1)
	go func() {
		defer close(filtered)
		for response := range responses {
			if response.Created && response.Err() == nil {
				if nextRevision == 0 {
					nextRevision = response.Header.GetRevision() + 1
				}
				if !wantsCreation {
					continue
				}
			}
			if response.IsProgressNotify() && !operation.IsProgressNotify() && !w.hasRequestedProgress.Load() {
				continue
			}
			if events := response.Events; len(events) > 0 {
				first := slices.IndexFunc(events, func(event *clientv3.Event) bool { return event.Kv.ModRevision >= nextRevision })
				if first < 0 {
					continue
				}
				response.Events, nextRevision = events[first:], events[len(events)-1].Kv.ModRevision+1
			}
			select {
			case filtered <- response:
			case <-ctx.Done():
				return
			case <-w.closed:
				return
			}
		}
	}()
	return filtered
}

func (w *orderedWatcher) RequestProgress(ctx context.Context) error {
	w.hasRequestedProgress.Store(true)
	return w.Watcher.RequestProgress(ctx)
}

func (w *orderedWatcher) Close() error {
	w.closeOnce.Do(func() { close(w.closed) })
	return w.Watcher.Close()
}
