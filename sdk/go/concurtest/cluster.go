// Package concurtest runs real Concur nodes for a unit test.
//
//	func TestSignUp(t *testing.T) {
//		store := concurtest.Start(t, 1).Store("shop")
//		...
//	}
//
// The nodes listen on loopback ports, and end with the test. They run the program that
// CONCUR_BINARY names, or else the `concur` on PATH.
package concurtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"concur"
	"concur/adminpb"
)

const (
	nodesMax = 9
	// waitTimeMax limits each step. It is generous, because test machines are often overloaded.
	waitTimeMax = time.Minute
	// Another process may take a port between its choice and the node's start.
	startAttemptsMax = 3
	scope            = "test"
)

// A Cluster is a set of nodes, and a connection to them. Its own methods fail the test after an
// error, so call them from the goroutine of the test that has started it.
type Cluster struct {
	*concur.Cluster
	// Endpoints has each node's client address, by its index.
	Endpoints []string

	t     testing.TB
	nodes []*node
}

// Start starts an empty cluster of 1 to 9 nodes, and waits until they serve and the cluster has
// settled. Each node also gets the given flags of `concur serve`. Most of the wait is for elections, so
// "--heartbeat-interval=20" and "--election-timeout=200" shorten it.
func Start(t testing.TB, nodeCount int, flags ...string) *Cluster {
	t.Helper()
	if nodeCount < 1 || nodeCount > nodesMax {
		t.Fatalf("concurtest: nodeCount is %d, but must be from 1 to %d", nodeCount, nodesMax)
	}
	program, err := exec.LookPath(cmp.Or(os.Getenv("CONCUR_BINARY"), "concur"))
	if err != nil {
		t.Fatalf("concurtest: %v; put `concur` on PATH, or name it in CONCUR_BINARY", err)
	}

	c := &Cluster{t: t}
	for range startAttemptsMax {
		c.nodes, err = defineNodes(program, t.TempDir(), nodeCount, flags)
		c.check(err)
		// Cleanups run in reverse order, so the nodes end before their files are removed.
		t.Cleanup(func() { c.StopNodes() })
		if err = startAll(c.nodes); !errors.Is(err, errExited) {
			break
		}
		c.StopNodes()
	}
	c.check(err)
	c.check(c.nodes[0].waitUntilSettled())

	for _, n := range c.nodes {
		c.Endpoints = append(c.Endpoints, n.endpoint)
	}
	config := clientv3.Config{Endpoints: c.Endpoints, DialTimeout: waitTimeMax, Logger: zap.NewNop()}
	c.Cluster, err = concur.Connect(t.Context(), config)
	c.check(err)
	t.Cleanup(func() { c.Close() })
	return c
}

// Store creates a store, and returns its client. All these stores share a scope, so one
// transaction may span them.
func (c *Cluster) Store(name string) *clientv3.Client {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeMax)
	defer cancel()

	creation := &adminpb.CreateNamespaceRequest{Name: name, Replicas: c.replicaCount()}
	created, err := c.Admin.CreateNamespace(ctx, creation)
	c.check(err)
	c.check(c.Wait(ctx, created.Operation))

	joining := &adminpb.SetTransactionScopeRequest{Name: name, Scope: scope}
	joined, err := c.Admin.SetTransactionScope(ctx, joining)
	c.check(err)
	c.check(c.Wait(ctx, joined.Operation))

	store, err := c.Namespace(ctx, name)
	c.check(err)
	return store
}

// RoutedKeyspace creates a keyspace with a route of shardCount shards for each prefix.
// Without a prefix, one route takes all keys.
func (c *Cluster) RoutedKeyspace(name string, shardCount uint32, prefixes ...string) *concur.Keyspace {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeMax)
	defer cancel()
	if len(prefixes) == 0 {
		prefixes = []string{""}
	}

	_, err := c.Admin.CreateKeyspace(ctx, &adminpb.CreateKeyspaceRequest{Name: name})
	c.check(err)
	for _, prefix := range prefixes {
		added, err := c.Admin.AddRoute(ctx, &adminpb.AddRouteRequest{
			Name:     name,
			Prefix:   []byte(prefix),
			Shards:   shardCount,
			Replicas: c.replicaCount(),
		})
		c.check(err)
		c.check(c.Wait(ctx, added.Operation))
	}

	keyspace, err := c.Keyspace(ctx, name)
	c.check(err)
	return keyspace
}

// StopNodes kills the nodes with these indexes, or all nodes. They keep their data.
func (c *Cluster) StopNodes(indexes ...int) {
	c.t.Helper()
	for _, n := range c.selectNodes(indexes) {
		n.kill()
	}
}

// StartNodes starts the stopped nodes among these indexes, or all, and waits until they serve.
// That needs a quorum, so start enough nodes in one call.
func (c *Cluster) StartNodes(indexes ...int) {
	c.t.Helper()
	c.check(startAll(c.selectNodes(indexes)))
}

func (c *Cluster) selectNodes(indexes []int) (selected []*node) {
	c.t.Helper()
	if len(indexes) == 0 {
		return c.nodes
	}
	for _, index := range indexes {
		if index < 0 || index >= len(c.nodes) {
			c.check(fmt.Errorf("no node has the index %d; the last is %d", index, len(c.nodes)-1))
		}
		selected = append(selected, c.nodes[index])
	}
	return selected
}

func (c *Cluster) replicaCount() *uint32 {
	if len(c.nodes) < 3 {
		return new(uint32(1))
	}
	return new(uint32(3))
}

func (c *Cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal("concurtest:", strings.TrimSpace(err.Error()))
	}
}
