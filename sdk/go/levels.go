package concur

import (
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"concur/historypb"
	"concur/txnpb"
)

// A Level states how fresh the result of a read must be.
type Level string

const (
	// Strong includes every write that was acknowledged before the read began. It is the default.
	Strong Level = "strong"
	// Causal includes everything that the context's [ReadToken] has read, written or merged.
	Causal Level = "causal"
	// Monotonic is never older than the earlier reads of the context's [ReadToken].
	Monotonic Level = "monotonic"
	// ReadYourWrites includes the writes of the context's [ReadToken].
	ReadYourWrites Level = "read-your-writes"
	// Eventual is a committed state, which may be stale.
	Eventual Level = "eventual"
)

// Bounded includes every write that was acknowledged more than staleness ago.
func Bounded(staleness time.Duration) Level {
	return Level(fmt.Sprintf("bounded=%dms", staleness.Milliseconds()))
}

// WithLevel sets the level of the reads that use the context. In a transaction or a streamed range, it applies only to serializable reads.
// Without [WithReadToken], a level that needs a token reads as [Strong].
func WithLevel(ctx context.Context, level Level) context.Context {
	return context.WithValue(ctx, levelKey{}, level)
}

func (l Level) needsToken() bool {
	return l == Causal || l == Monotonic || l == ReadYourWrites
}

// levelOf returns the level of the context's reads, or "" if it names none.
func levelOf(ctx context.Context) Level {
	level, _ := ctx.Value(levelKey{}).(Level)
	if token, _ := ctx.Value(tokenKey{}).(*ReadToken); token == nil && level.needsToken() {
		return Strong
	}
	return level
}

// WithReadToken makes the reads and writes that use the context send and extend a token.
func WithReadToken(ctx context.Context, token *ReadToken) context.Context {
	return context.WithValue(ctx, tokenKey{}, token)
}

// A ReadToken records the positions of reads and writes, for example those of one user's session. It may span the namespaces of
// one cluster. The zero value is empty, and is safe for concurrent use.
type ReadToken struct {
	mutex sync.Mutex
	// parts holds the server's tokens, which only the server can merge. A response replaces the parts that its request has sent.
	parts map[string]struct{}
}

// String returns text for any client to merge. After concurrent calls or a merge, it lists several tokens, separated by commas.
func (t *ReadToken) String() string {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return strings.Join(slices.Sorted(maps.Keys(t.parts)), ",")
}

// Merge adds the token of a client in any language. Later [Causal] reads see at least as much as that client.
// It fails if the text is not hexadecimal. The server detects other damage, and then rejects the calls that use this ReadToken.
func (t *ReadToken) Merge(text string) error {
	parts := strings.Fields(strings.ReplaceAll(text, ",", " "))
	for _, part := range parts {
		if _, err := hex.DecodeString(part); err != nil {
			return fmt.Errorf("concur: invalid read token: %w", err)
		}
	}
	t.replace(nil, parts)
	return nil
}

func (t *ReadToken) replace(covered, parts []string) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.parts == nil {
		t.parts = map[string]struct{}{}
	}
	for _, part := range covered {
		delete(t.parts, part)
	}
	for _, part := range parts {
		t.parts[part] = struct{}{}
	}
}

// tokenBytesMax keeps a request's metadata within the limits of servers and proxies.
const tokenBytesMax = 2048

// sample returns the parts for one request. Their order is random, so concurrent requests merge different parts.
func (t *ReadToken) sample() (parts []string, isComplete bool) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	size := 0
	for part := range t.parts {
		if size += len(part); size > tokenBytesMax && len(parts) >= 2 {
			return parts, false
		}
		parts = append(parts, part)
	}
	return parts, true
}

// fold returns a copy that fits into one request, after the server has merged enough parts in its responses to send. A write needs them
// all, or it could overtake an earlier one in a namespace that is ordered per key.
func (t *ReadToken) fold(ctx context.Context, send func(context.Context) error) (*ReadToken, error) {
	t.mutex.Lock()
	whole := &ReadToken{parts: maps.Clone(t.parts)}
	t.mutex.Unlock()

	original := slices.Collect(maps.Keys(whole.parts))
	for range original {
		if _, isComplete := whole.sample(); isComplete {
			break
		}
		if err := send(WithReadToken(ctx, whole)); err != nil {
			return nil, err
		}
	}
	if len(whole.parts) < len(original) {
		t.replace(original, slices.Collect(maps.Keys(whole.parts)))
	}
	return whole, nil
}

func mayWrite(request any) bool {
	switch request := request.(type) {
	case *etcdserverpb.PutRequest, *etcdserverpb.DeleteRangeRequest, *txnpb.PrepareRequest, *txnpb.CommitRequest:
		return true
	case *etcdserverpb.TxnRequest:
		return slices.ContainsFunc(slices.Concat(request.Success, request.Failure), func(op *etcdserverpb.RequestOp) bool {
			return op.GetRequestRange() == nil
		})
	}
	return false
}

type (
	levelKey struct{}
	tokenKey struct{}
)

// A readState is the level and the token of one call.
type readState struct {
	level     Level
	token     *ReadToken
	sentParts []string
	histories *shardHistories
}

// prepareRead turns a context's level and token into the metadata of a key-value call.
func prepareRead(ctx context.Context, method string) (context.Context, readState) {
	level := levelOf(ctx)
	token, _ := ctx.Value(tokenKey{}).(*ReadToken)
	histories, _ := ctx.Value(historiesKey{}).(*shardHistories)
	takesLevel := strings.HasPrefix(method, "/etcdserverpb.KV/") || isTransactionStep(method) || method == historypb.Histories_History_FullMethodName
	if level == "" && token == nil && histories == nil || !takesLevel {
		return ctx, readState{}
	}
	read := readState{level: level, token: token, histories: histories}
	if token != nil {
		var isComplete bool
		// A request without a level would get no first token. Strong satisfies every level, whichever parts are missing.
		if read.sentParts, isComplete = token.sample(); level == "" && len(read.sentParts) == 0 || level.needsToken() && !isComplete {
			read.level = Strong
		}
	}
	var pairs []string
	if read.level != "" {
		pairs = append(pairs, "concur-level", string(read.level))
	}
	for _, part := range read.sentParts {
		pairs = append(pairs, "concur-token", part)
	}
	// Only a response with a token names its history. A member serves a level that needs a token as strong, unless it gets at least an empty one.
	if len(pairs) == 0 || read.level.needsToken() && len(read.sentParts) == 0 {
		pairs = append(pairs, "concur-token", "")
	}
	return metadata.AppendToOutgoingContext(ctx, pairs...), read
}

// localReadsHeader marks the response to a range in a namespace whose members serve strong reads by themselves.
const localReadsHeader = "concur-local-reads"

// isWeak reports whether a member can normally serve the request by itself.
func (r readState) isWeak(request any) bool {
	query, ok := request.(*etcdserverpb.RangeRequest)
	return ok && r.level != Strong && (r.level != "" || query.GetSerializable())
}

func (r readState) recordResponse(header metadata.MD) {
	if parts := header["concur-token"]; r.token != nil && len(parts) > 0 {
		r.token.replace(r.sentParts, parts)
	}
}
