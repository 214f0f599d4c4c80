package concurtest_test

import (
	"testing"

	"concur/concurtest"
)

func TestClusterKeepsItsDataThroughRestarts(t *testing.T) {
	cluster := concurtest.Start(t, 3, "--heartbeat-interval=20", "--election-timeout=200")
	users := cluster.RoutedKeyspace("users", 1)
	if _, err := users.Put(t.Context(), "ada", "7"); err != nil {
		t.Fatal(err)
	}

	cluster.StopNodes()
	cluster.StartNodes(0, 2)
	if found, err := users.Get(t.Context(), "ada"); err != nil || found.Count != 1 {
		t.Fatal(found, err)
	}
}
