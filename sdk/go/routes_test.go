package concur

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"concur/adminpb"
)

func TestRoutingMatchesTheSharedVectors(t *testing.T) {
	var vectors struct {
		Routes routeMap
		Cases  [][][]string
	}
	data, _ := os.ReadFile("../../tests/sdk/routing.json")
	if err := json.Unmarshal(data, &vectors); err != nil {
		t.Fatal(err)
	}
	decode, routes := strings.NewReplacer("\u00ff", "\xff").Replace, routeMap{}
	for prefix, shards := range vectors.Routes {
		routes[decode(prefix)] = shards
	}
	for _, rows := range vectors.Cases {
		expected := map[string]span{}
		for _, row := range rows[1:] {
			for shard := range strings.FieldsSeq(row[0]) {
				expected[shard] = span{decode(row[1]), decode(row[2])}
			}
		}
		if actual := routes.split(span{decode(rows[0][0]), decode(rows[0][1])}); !maps.Equal(actual, expected) {
			t.Errorf("%q: %q", rows, actual)
		}
	}
}

func TestInheritanceMatchesTheSharedVectors(t *testing.T) {
	var vectors struct {
		Routes map[string][][]string
		Cases  []struct {
			Name, Cursor string
			Range, Start []string
			Steps        [][]any
		}
	}
	data, _ := os.ReadFile("../../tests/sdk/inheritance.json")
	if err := json.Unmarshal(data, &vectors); err != nil {
		t.Fatal(err)
	}
	routes := newVersionedRoutes(new(adminpb.LocateKeyspaceResponse), time.Time{})
	for prefix, generations := range vectors.Routes {
		last := len(generations) - 1
		routes.routeMap[prefix] = generations[last]
		routes.addFormerShards(prefix, generations[:last])
	}

	for _, c := range vectors.Cases {
		whole := span{c.Range[0], c.Range[1]}
		cursor, _, _ := parseCursor(c.Cursor)
		if start := slices.Sorted(maps.Keys(routes.splitByCursor(whole, cursor))); !slices.Equal(start, c.Start) {
			t.Errorf("%s: the watch starts at %q", c.Name, start)
		}
		for _, step := range c.Steps {
			children := slices.Sorted(maps.Keys(routes.splitOverChildren(whole, step[0].(string))))
			if fmt.Sprint(children) != fmt.Sprint(step[1]) {
				t.Errorf("%s: %s has the children %q", c.Name, step[0], children)
			}
		}
	}
}

func TestOnlyIntactCursorsAreParsed(t *testing.T) {
	for text, isValid := range map[string]bool{
		"": true, "a=10,b=2+10": true, "a=1+00,b=2+010@70": true,
		"a": false, "a=0": false, "a=1,": false, "a=1,a=2": false, "a=1+": false, "a=1+0@7": false,
	} {
		if cursor, histories, err := parseCursor(text); (err == nil) != isValid || isValid && cursor.format(histories) != text {
			t.Errorf("%q: %v, %v", text, cursor, err)
		}
	}
}
