package concur

// This file reads the errors that have only a text: those of etcd, those that clientv3 has replaced with its own, and
// etcd's cancellation of a watch. No other file reads such texts.

import (
	"cmp"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var causesByPrefix = map[string]Cause{
	rpctypes.ErrInvalidAuthToken.Error(): causeInvalidToken,
	rpctypes.ErrAuthOldRevision.Error():  causeInvalidToken,
	rpctypes.ErrUserEmpty.Error():        causeMissingUser,
	rpctypes.ErrAuthFailed.Error():       causeWrongPassword,
	rpctypes.ErrUserNotFound.Error():     causeUnknownUser,
	rpctypes.ErrAuthNotEnabled.Error():   causeAuthDisabled,
	rpctypes.ErrPermissionDenied.Error(): causePermissionDenied,
	rpctypes.ErrNoLeader.Error():         causeNoLeader,
	rpctypes.ErrTooManyRequests.Error():  causeOverloaded,
	rpctypes.ErrNoSpace.Error():          "no_space",
	rpctypes.ErrTimeout.Error():          "timed_out",
	rpctypes.ErrStopped.Error():          causeUnavailable,
	rpctypes.ErrCompacted.Error():        "compacted",
	rpctypes.ErrLeaseNotFound.Error():    "lease_not_found",
	rpctypes.ErrLeaseExist.Error():       "lease_exists",

	"there is no namespace":                           causeUnknownNamespace,
	"the token belongs to another history":            causeHistoryMismatch,
	"the sequencer is not that of the current leader": "stale_sequencer",
	"the shard is read-only":                          causeReadOnlyShard,
	"the keys have moved":                             causeReadOnlyShard,
	"too many connections to this server":             causeOverloaded,
}

func causeOfText(message string) Cause {
	if strings.Contains(message, "is partly restored, so the transaction would lose a part") {
		return causeUnavailable
	}
	for prefix, cause := range causesByPrefix {
		if strings.HasPrefix(strings.TrimPrefix(message, "concur: "), prefix) {
			return cause
		}
	}
	return ""
}

// cancellationError is the error that a watch's CancelReason quotes.
func cancellationError(reason string) error {
	head, message, _ := strings.Cut(reason, " desc = ")
	if head == "rpc error: code = Unavailable" {
		return status.Error(codes.Unavailable, message)
	}
	return status.Error(codes.FailedPrecondition, cmp.Or(message, reason))
}

// isLostResponse reports whether a node has executed a request, but could not respond, for example because its replica has stopped.
// The code is UNKNOWN, so that etcd's clients do not repeat a write.
func isLostResponse(err error) bool {
	return status.Code(err) == codes.Unknown && strings.HasPrefix(status.Convert(err).Message(), "concur: the request was executed, but ")
}

// isOutdatedTicket reports whether a store has refused a transaction that began before its restore. That error has no cause.
func isOutdatedTicket(err error) bool {
	rejection := rejectionOf(err)
	return rejection != nil && strings.Contains(rejection.Error(), "has been recovered or restored since the client began to use it")
}

// isTLSFault reports whether a connection has failed because of a certificate. gRPC passes on only the text of that error.
func isTLSFault(err error) bool {
	message := status.Convert(err).Message()
	return strings.Contains(message, "x509: ") || strings.Contains(message, "remote error: tls: ")
}

// lacksPreface reports whether a server has closed a connection without a word of HTTP/2, as a TLS port does for a plaintext client.
func lacksPreface(err error) bool {
	return strings.Contains(status.Convert(err).Message(), "error reading server preface")
}
