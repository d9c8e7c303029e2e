// Errors, and what they mean for the earlier and later attempts of a call.
// The rules are those of the Rust and Python clients; proto/quorate/options/v1/vectors.txt tests them.

package quorate

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The kinds of errors, for [errors.Is].
var (
	// ErrUnknownOutcome means that a change may or may not take effect. Repeat it with the error's
	// RequestID, or read the state. After any other [*Error] except [ReasonResultNotKept], the change
	// has not taken effect and never will. Only a late grant or registration may, and then expires.
	ErrUnknownOutcome = errors.New("the outcome is unknown")
	// ErrUnavailable means that no node served the call in time.
	ErrUnavailable = errors.New("the cluster is unavailable")
	// ErrLost means that a lock, leadership or session is no longer held. Stop the work that it guards.
	ErrLost = errors.New("lost")
	// ErrClosed means that the client was closed.
	ErrClosed = errors.New("the client was closed")
)

// Reason is the cause of a refusal. Test for one with errors.Is(err, quorate.ReasonLockHeld).
type Reason string

// Error returns the reason's name, such as LOCK_HELD.
func (r Reason) Error() string { return string(r) }

// Error is a failed call or stream. Get it with [errors.As].
type Error struct {
	// Code is the status code of gRPC.
	Code codes.Code
	// Reason is the node's reason, or empty if no node has given one.
	Reason Reason
	// Message describes the failure to a person.
	Message string
	// Metadata has the facts of the reason; docs/reference/errors.md lists them.
	Metadata map[string]string
	// RetryAfter is the pause that the node asks for, or 0.
	RetryAfter time.Duration
	// RequestID makes the repetition of a change with an unknown outcome safe. Otherwise it is empty.
	// It is also empty if the call acquires or releases a grant, or ends a registration: the client or the TTL ends those.
	RequestID string

	kind        error  // ErrUnknownOutcome, ErrUnavailable, or nil.
	cause       error  // Why the context has ended, if it has.
	cluster     string // The cluster that has refused.
	mayRetry    bool   // The refused token has been replaced, or may be in a moment.
	awaitsToken bool   // The refused token is a JWT that may be replaced later.
}

// Error returns the message.
func (e *Error) Error() string { return e.Message }

// Is matches the error's [Reason] and kind. A wrong fencing token also matches [ErrLost].
func (e *Error) Is(target error) bool {
	if reason, ok := target.(Reason); ok {
		return reason == e.Reason
	}
	return target == e.kind || target == ErrLost && e.Reason == ReasonWrongFencingToken
}

// Unwrap returns the error and the cause of the context, if its end has ended the call.
func (e *Error) Unwrap() error { return e.cause }

// GRPCStatus lets [status.Code] return the error's code.
func (e *Error) GRPCStatus() *status.Status { return status.New(e.Code, e.Message) }

// finality is what a refusal proves about its change; options.proto defines the values.
type finality int

const (
	finalityFinal finality = iota + 1
	finalityConditional
	finalityExpiring
	finalityDone
	finalityReversible
	finalityTransient
	finalityInDoubt
)

// fromRPC converts the error of an attempt. An attempt that was not sent is never in doubt.
func fromRPC(err error, sent bool) *Error {
	s := status.Convert(err)
	e := &Error{Code: s.Code(), Message: s.Message()}
	for _, detail := range s.Details() {
		switch detail := detail.(type) {
		case *errdetails.ErrorInfo:
			e.Reason, e.Metadata = Reason(detail.Reason), detail.Metadata
		case *errdetails.RetryInfo:
			e.RetryAfter = detail.RetryDelay.AsDuration()
		}
	}
	switch e.Code {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown, codes.Internal, codes.DataLoss:
		e.kind = ErrUnknownOutcome
		if !sent || e.Code == codes.Unavailable && e.Reason != "" {
			e.kind = ErrUnavailable
		}
	}
	return e
}

// fromSend is like fromRPC, but recognises a request that cannot be encoded, such as one with a string
// that is not UTF-8. gRPC reports that as an internal error of an open stream.
func fromSend(err error, sent bool, request proto.Message) *Error {
	if status.Code(err) == codes.Internal {
		if _, err := proto.Marshal(request); err != nil {
			return asError(invalid("the request cannot be encoded: %v", err))
		}
	}
	return fromRPC(err, sent)
}

// asError returns the *Error in err, or one that has only its message.
func asError(err error) *Error {
	var e *Error
	if !errors.As(err, &e) {
		e = &Error{Code: codes.Unknown, Message: err.Error(), cause: err}
	}
	return e
}

// invalid is the error for an argument that the client rejects itself.
func invalid(format string, args ...any) error {
	return &Error{Code: codes.InvalidArgument, Reason: ReasonInvalidArgument, Message: fmt.Sprintf(format, args...)}
}

// notFound is the error for an object that a successful response lacks.
func notFound(reason Reason, format string, args ...any) error {
	return &Error{Code: codes.NotFound, Reason: reason, Message: fmt.Sprintf(format, args...)}
}

func unavailable(format string, args ...any) *Error {
	return &Error{Code: codes.Unavailable, Message: fmt.Sprintf(format, args...), kind: ErrUnavailable}
}

// interrupted is the error for a context that has ended. It matches both its error and its cause.
func interrupted(ctx context.Context) *Error {
	cause := context.Cause(ctx)
	return &Error{Code: status.FromContextError(ctx.Err()).Code(), Message: cause.Error(), cause: errors.Join(ctx.Err(), cause)}
}

// unchanged is the error for a call that is known to have changed nothing.
func (e *Error) unchanged() *Error {
	known := *e
	if e.kind == ErrUnknownOutcome {
		known.kind = ErrUnavailable
	}
	return &known
}

// unknown is the error for a change that is in doubt. It hides the reason, which holds for only one attempt.
func (e *Error) unknown(requestID string) *Error {
	return &Error{
		Code: codes.Unknown, Reason: ReasonOutcomeUnknown, Message: "the outcome is unknown: " + e.Message,
		Metadata: e.Metadata, RequestID: requestID, kind: ErrUnknownOutcome, cause: e.cause,
	}
}

// withoutID returns the error of a change that the caller cannot repeat with its id.
func withoutID(err error) error {
	if e, ok := err.(*Error); ok {
		anonymous := *e
		anonymous.RequestID = ""
		return &anonymous
	}
	return err
}

// isTransient reports whether another attempt may succeed.
func (e *Error) isTransient() bool {
	return e.mayRetry || e.kind != nil || finalities[e.Reason] == finalityTransient
}

// isFault reports whether the node has failed in a way that waiting does not fix, as with an unreadable disk.
func (e *Error) isFault() bool {
	switch e.Code {
	case codes.Canceled, codes.Unknown, codes.Internal, codes.DataLoss:
		return e.Reason == ""
	}
	return false
}

// isGone reports whether a renewal or release has found no grant.
func (e *Error) isGone() bool {
	return e.Code == codes.FailedPrecondition || e.Code == codes.NotFound
}

// isDeniedPermanently reports whether the call was denied, and no renewal of its token will change that.
func (e *Error) isDeniedPermanently() bool {
	return e.Code == codes.PermissionDenied || e.Code == codes.Unauthenticated && !e.mayRetry && !e.awaitsToken
}

// settles reports whether an earlier attempt that is still in flight would certainly be refused too.
func (e *Error) settles() bool {
	_, exceeded := e.Metadata["exceeded"]
	_, lease := e.Metadata["lease_id"]
	switch e.Reason {
	case ReasonTooLarge:
		// The work of a request depends on the state, but its own size does not.
		return !exceeded && !lease
	case ReasonSessionNotFound:
		// Unlike the id of a session, that of a lease may be used again.
		return !lease
	case ReasonWrongExpectedVersion:
		// An old version never becomes current again, but a deleted stream matches 0.
		expected, _ := strconv.ParseUint(e.Metadata["expected"], 10, 64)
		actual, _ := strconv.ParseUint(e.Metadata["actual_version"], 10, 64)
		return 0 < expected && expected < actual
	case "":
		// Permissions and quotas are checked before the request id is.
		return e.Code != codes.ResourceExhausted && e.Code != codes.Unauthenticated && e.Code != codes.PermissionDenied
	}
	f := finalities[e.Reason]
	return f == finalityFinal || f == finalityExpiring || f == finalityDone
}
