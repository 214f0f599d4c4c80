package concur

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"concur/adminpb"
)

// ErrNamespaceReplaced matches the errors of a client whose namespace was removed, created again, restored or recovered.
// Its revisions, leases and read tokens are void, so read its keys again.
//
// After a restore or a recovery, the client returns this error once, and then works. After a removal, it fails until the namespace
// is restored. The client of a [Keyspace.Shard] fails for good once its route has grown, at first with the [Cause] "shard_split".
var ErrNamespaceReplaced = errors.New("concur: the namespace was removed or replaced")

// errClientClosed is no rejection, because clientv3 repeats the call that Close has cancelled.
var errClientClosed = status.Error(codes.Canceled, "concur: the client is closed")

// A RejectionError is the error of a request that certainly had no effect. The errors that etcd defines keep their own type.
type RejectionError struct {
	// Reason is UNSPECIFIED unless the server has given one.
	Reason adminpb.Rejection_Reason

	status   *status.Status
	source   error
	members  []string
	pushback time.Duration
	// isFromFunction is true if the source is what the function of a Run has returned.
	isFromFunction bool
	// namespace is set if that has refused the request because it was removed or split.
	namespace string
}

func (e *RejectionError) Error() string { return e.status.Message() }

// Unwrap returns the error of the call, if there was one.
func (e *RejectionError) Unwrap() error { return e.source }

// GRPCStatus makes the error work with gRPC's status package.
func (e *RejectionError) GRPCStatus() *status.Status { return e.status }

// Is matches [ErrNamespaceReplaced], and an equal gRPC error.
func (e *RejectionError) Is(target error) bool {
	return target == ErrNamespaceReplaced && e.Reason == adminpb.Rejection_NAMESPACE_REPLACED || errors.Is(e.status.Err(), target)
}

// IsOutcomeUnknown reports whether the write that returned err may have been applied, or may still be.
// Repeat such a write only if it is idempotent, for example a transaction that compares before it writes.
func IsOutcomeUnknown(err error) bool {
	// clientv3 replaces the errors whose text it knows. That text is the server's, so their code is not a proxy's.
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		switch known.Code() {
		case codes.Unavailable, codes.Canceled, codes.DeadlineExceeded, codes.Unknown, codes.Internal, codes.DataLoss:
			return true
		}
		return false
	}
	return err != nil && rejectionOf(err) == nil
}

// IsReadOnly reports whether a shard has refused a write because an earlier release's `concur keyspace copy` has moved its keys away,
// or has not finished filling it. Once the keys have moved, it also refuses reads and watches, and names the new keyspace.
func IsReadOnly(err error) bool {
	return rejectionOf(err) != nil && CauseOf(err) == causeReadOnlyShard
}

// withRejection converts err to a RejectionError if the server has marked it. A code alone proves nothing.
func withRejection(err error, trailer metadata.MD) error {
	err = withCause(err, trailer)
	if err == nil || len(trailer["concur-not-applied"]) == 0 {
		return err
	}
	value := func(key string) string { return strings.Join(trailer[key], ",") }
	rejection := &RejectionError{
		Reason:  adminpb.Rejection_Reason(adminpb.Rejection_Reason_value[value("concur-reason")]),
		status:  status.Convert(err),
		source:  err,
		members: strings.Split(value("concur-members"), ","),
	}
	if pushbackMs, err := strconv.ParseUint(value("grpc-retry-pushback-ms"), 10, 32); err == nil {
		rejection.pushback = time.Duration(max(pushbackMs, 1)) * time.Millisecond
	}
	return rejection
}

// asRejection marks an error that occurred before the request was sent.
func asRejection(err error) error {
	if rejectionOf(err) != nil {
		return err
	}
	return &RejectionError{status: status.Convert(err), source: err}
}

// asFunctionRejection marks the error of a transaction function, whose writes were discarded.
func asFunctionRejection(err error) error {
	if rejectionOf(err) != nil {
		return err
	}
	return &RejectionError{status: status.Convert(err), source: err, isFromFunction: true}
}

// withContextError makes an error also match that of its ended context. Its text and code stay, and so does a rejection's type.
func withContextError(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil || errors.Is(err, ctx.Err()) {
		return err
	}
	if rejection, ok := err.(*RejectionError); ok {
		extended := *rejection
		extended.source = errors.Join(rejection.source, ctx.Err())
		return &extended
	}
	return &interruptedError{err, ctx.Err()}
}

type interruptedError struct {
	error
	contextError error
}

func (e *interruptedError) Unwrap() []error            { return []error{e.error, e.contextError} }
func (e *interruptedError) GRPCStatus() *status.Status { return status.Convert(e.error) }

// withStatus restores the gRPC code of an error that clientv3 has replaced.
func withStatus(err error) error {
	if known, ok := err.(rpctypes.EtcdError); ok {
		return status.Error(known.Code(), known.Error())
	}
	return err
}

func replacedError(name string) error {
	return &RejectionError{
		Reason:    adminpb.Rejection_NAMESPACE_REPLACED,
		status:    status.Newf(codes.NotFound, "concur: namespace %q was removed or replaced; open it again", name),
		namespace: name,
	}
}

// withDeniedKeys names the keys in a refusal of permission, which etcd's own error does not.
func withDeniedKeys(err error, format string, arguments ...any) error {
	if CauseOf(err) != causePermissionDenied {
		return err
	}
	return fmt.Errorf("%w: %s", err, fmt.Sprintf(format, arguments...))
}

func rejectionOf(err error) *RejectionError {
	rejection, _ := errors.AsType[*RejectionError](err)
	return rejection
}

func reasonOf(err error) adminpb.Rejection_Reason {
	if rejection := rejectionOf(err); rejection != nil {
		return rejection.Reason
	}
	return adminpb.Rejection_UNSPECIFIED
}

// lacksMethod reports whether a node is too old for a call. A node that knows the call explains and marks its refusal.
func lacksMethod(err error) bool {
	return status.Code(err) == codes.Unimplemented && (rejectionOf(err) == nil || status.Convert(err).Message() == "")
}
