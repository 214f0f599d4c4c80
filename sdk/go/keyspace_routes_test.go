package concur

import (
	"errors"
	"testing"
)

func TestKeyspaceRefusesRoutesWithoutAKnownShard(t *testing.T) {
	known := &versionedRoutes{routeMap: routeMap{"eu/": {"k.1.000"}}, version: []uint64{0, 1}}
	for name, c := range map[string]struct {
		routes routeMap
		want   error
	}{
		"with another route": {routeMap{"eu/": {"k.1.000"}, "us/": {"k.2.000"}}, nil},
		"created again":      {routeMap{"eu/": {"k.3.000"}}, ErrNamespaceReplaced},
		"without routes":     {routeMap{}, ErrNamespaceReplaced},
	} {
		keyspace := &Keyspace{name: "k"}
		keyspace.routes.Store(known)

		_, err := keyspace.keepLater(known, &versionedRoutes{routeMap: c.routes, version: []uint64{0, 2}})
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
		if keptKnown := keyspace.routes.Load() == known; keptKnown != (c.want != nil) {
			t.Errorf("%s: the known routes were kept: %v", name, keptKnown)
		}
	}
}
