package concur

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"concur/txnpb"
)

func TestCoordinatorReplaysTheSharedTraces(t *testing.T) {
	text, err := os.ReadFile("../../tests/sdk/coordinator.txt")
	if err != nil {
		t.Fatal(err)
	}
	for index, line := range strings.Split(strings.TrimSpace(string(text)), "\n") {
		if !strings.HasPrefix(line, "#") {
			t.Run(fmt.Sprint("line ", index+1), func(t *testing.T) { replayTrace(t, strings.Split(line, "; ")) })
		}
	}
}

func replayTrace(t *testing.T, steps []string) {
	var mode, letters string
	var home int
	fmt.Sscan(steps[0], &mode, &home, &letters)

	c := &coordinator{timeout: time.Second, isLegacy: mode == "legacy", isFunction: mode == "function" || mode == "turn"}
	for index, letter := range letters {
		ops := map[rune]string{'r': "r", 'w': "w", 'b': "rw"}[letter]
		request := &pb.TxnRequest{Success: make([]*pb.RequestOp, len(ops))}
		c.parts = append(c.parts, &partState{namespaceID: uint64(index), request: request, readCount: strings.Count(ops, "r")})
	}
	if mode == "turn" {
		c.reserved = slices.Clone(c.parts)
	}
	d := &traceDriver{t: t, steps: steps[1:], attempt: -1}
	c.driver, c.home = d, c.parts[home]

	if outcome := describeOutcome(c.run(), c.parts); outcome != d.steps[0] {
		t.Errorf("%s instead of %s", outcome, d.steps[0])
	}
}

func describeOutcome(failure *partFailure, parts []*partState) string {
	switch {
	case failure == nil:
		outcome := "committed"
		for index, p := range parts {
			if p.result.IsPending {
				outcome += fmt.Sprint(" pending:", index)
			}
		}
		return outcome
	case failure.err == errHasTurn:
		return "rerun"
	case failure.err == ErrConflict || failure.err == errInterrupted:
		return "conflict"
	case failure.err == errConditionFailed:
		return fmt.Sprint("false:", failure.part.namespaceID)
	case IsOutcomeUnknown(failure.err):
		return "unknown"
	case isUnavailable(failure.err):
		return fmt.Sprint("unavailable:", failure.part.namespaceID)
	}
	return fmt.Sprint("refused:", failure.part.namespaceID)
}

// A traceDriver compares each step with a trace, and takes the replies and the time from it.
type traceDriver struct {
	t       *testing.T
	steps   []string
	clock   time.Duration
	isEnded bool
	attempt int
	votes   [][]byte
}

func (d *traceDriver) elapsed() time.Duration { return d.clock }
func (d *traceDriver) isCancelled() bool      { return d.isEnded }

func (d *traceDriver) ticket(*partState, bool) (*ticket, error) {
	d.attempt++
	return new(ticket), nil
}

func (d *traceDriver) sleep(delay time.Duration) {
	d.step(map[bool]string{true: "backoff", false: "pause"}[delay < 100*time.Millisecond])
}

func (d *traceDriver) send(calls ...*call) {
	var names []string
	for _, call := range calls {
		names = append(names, d.describe(call))
	}
	if len(calls) > 0 {
		for index, reply := range d.step(names...) {
			d.answer(calls[index], reply)
		}
	}
}

func (d *traceDriver) step(actions ...string) (replies []string) {
	words, expected := strings.Fields(d.steps[0]), []string{}
	for _, word := range words[1:] {
		action, reply, _ := strings.Cut(word, "=")
		expected, replies = append(expected, action), append(replies, reply)
	}
	if !slices.Equal(actions, expected) {
		d.t.Fatalf("%s instead of %s", actions, d.steps[0])
	}

	milliseconds, isCancelled := strings.CutSuffix(words[0], "!")
	d.clock, _ = time.ParseDuration(milliseconds + "ms")
	d.steps, d.isEnded = d.steps[1:], d.isEnded || isCancelled
	return replies
}

func (d *traceDriver) describe(c *call) string {
	name := fmt.Sprint(strings.ToLower(strings.TrimSuffix(path.Base(c.method), "Turn")), ":", c.part.namespaceID)
	switch request := c.request.(type) {
	case *txnpb.PrepareRequest, *txnpb.LockRequest:
		return fmt.Sprint(name, ":", d.attempt)
	case interface{ GetVotes() [][]byte }:
		d.votes = request.GetVotes()
		return fmt.Sprint(name, ":", len(d.votes))
	case *txnpb.UnlockRequest:
		return fmt.Sprint(name, ":", len(request.Vote))
	case *txnpb.AwaitTurnRequest:
		return fmt.Sprint(name, ":", request.WaitMs)
	}
	return name
}

func (d *traceDriver) answer(c *call, reply string) {
	if code, isError := map[string]codes.Code{"lost": codes.Unavailable, "unsent": codes.Unavailable, "refused": codes.InvalidArgument}[reply]; isError {
		c.err, c.isUnsent = rejectf(code, "%s", reply), reply == "unsent"
		return
	}

	name := map[string]string{"conflict": "CONFLICT", "false": "CONDITION_FAILED", "aborted": "ABORTED", "forgotten": "UNKNOWN"}[reply]
	outcome := txnpb.Outcome(txnpb.Outcome_value[cmp.Or(name, "PREPARED")])
	var reads []*pb.RangeResponse
	if reply == "ok" && c.method != txnpb.Transactions_Abort_FullMethodName {
		reads = make([]*pb.RangeResponse, c.part.readCount)
	}

	switch response := c.response.(type) {
	case *txnpb.PrepareResponse:
		*response = txnpb.PrepareResponse{Outcome: outcome, Vote: []byte{1}, Reads: reads}
	case *txnpb.LockResponse:
		*response = txnpb.LockResponse{Outcome: outcome, Vote: []byte{1}, Reads: reads}
		if reply != "perkey" {
			response.Revision = 1
		}
	case *txnpb.Decision:
		if response.Outcome = outcome; name == "" {
			*response = txnpb.Decision{Outcome: txnpb.Outcome_COMMITTED, Votes: d.votes, Reads: reads}
		}
	case *txnpb.AwaitTurnResponse:
		response.Outcome = outcome
	case *txnpb.ReserveResponse:
		response.Reserved = reply == "ok"
	case *txnpb.UnlockResponse:
		response.Held = reply == "ok"
	}
}
