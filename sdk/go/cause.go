package concur

import (
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"

	"concur/adminpb"
)

// A Cause names why a node has failed a request, such as "no_space". The manual's page on the administration API lists them.
type Cause string

const (
	causeAuthDisabled     Cause = "auth_disabled"
	causeCompacted        Cause = "compacted"
	causeHistoryMismatch  Cause = "history_mismatch"
	causeInvalidToken     Cause = "invalid_token"
	causeLeasedKey        Cause = "leased_key"
	causeMissingUser      Cause = "missing_user"
	causeNoLeader         Cause = "no_leader"
	causeNoQuorum         Cause = "no_quorum"
	causeOverloaded       Cause = "overloaded"
	causePermissionDenied Cause = "permission_denied"
	causeReadOnlyShard    Cause = "read_only_shard"
	causeShardSplit       Cause = "shard_split"
	causeUnavailable      Cause = "unavailable"
	causeUnknownNamespace Cause = "unknown_namespace"
	causeUnknownUser      Cause = "unknown_user"
	causeWrongPassword    Cause = "wrong_password"
)

// CauseOf returns the cause of an error, or "". Only [IsOutcomeUnknown] tells whether a write may have had an effect.
func CauseOf(err error) Cause {
	if caused, ok := errors.AsType[*causedError](err); ok {
		return caused.cause
	}
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return causeOfText(known.Error())
	}
	if failure, ok := errors.AsType[statusError](err); ok {
		return causeOfText(failure.GRPCStatus().Message())
	}
	return ""
}

// RemedyOf returns what the node has advised, or nil. clientv3 replaces the errors that etcd defines, which drops their remedy.
func RemedyOf(err error) *adminpb.Remedy {
	if caused, ok := errors.AsType[*causedError](err); ok {
		return caused.remedy
	}
	return nil
}

func (c Cause) needsLogin() bool { return c == causeInvalidToken || c == causeMissingUser }

func (c Cause) isDenial() bool {
	return c == causeWrongPassword || c == causeUnknownUser || c == causePermissionDenied
}

type statusError interface {
	error
	GRPCStatus() *status.Status
}

// A causedError is a gRPC error with the cause that the node has sent.
type causedError struct {
	statusError
	cause  Cause
	remedy *adminpb.Remedy
}

func (e *causedError) Unwrap() error { return e.statusError }

func withCause(err error, trailer metadata.MD) error {
	failure, isStatus := err.(statusError)
	causes := trailer["concur-error-cause"]
	if !isStatus || len(causes) == 0 {
		return err
	}

	caused := &causedError{statusError: failure, cause: Cause(causes[0])}
	decoder := protojson.UnmarshalOptions{DiscardUnknown: true}
	for _, text := range trailer["concur-remedy"] {
		if remedy := new(adminpb.Remedy); decoder.Unmarshal([]byte(text), remedy) == nil {
			caused.remedy = remedy
		}
	}
	return caused
}
