package client

import (
	"context"
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// explainedError is an error that wraps other errors but has its own text, because joining their texts would be repetitive.
type explainedError struct {
	text    string
	wrapped []error
}

func (e *explainedError) Error() string   { return e.text }
func (e *explainedError) Unwrap() []error { return e.wrapped }

// callError is the error of a call that had no effect. Code returns the response code that describes it best. That is
// for callers that forward responses, such as the Redis port of a node.
type callError struct {
	refusals.Tag
	err  error
	code flotillav1.Code
}

func (e *callError) Error() string         { return e.err.Error() }
func (e *callError) Unwrap() error         { return e.err }
func (e *callError) Code() flotillav1.Code { return e.code }
func (e *callError) NoSpace() bool         { return errors.Is(e.err, ErrNoSpace) }
func (e *callError) Quarantined() bool     { return errors.Is(e.err, errQuarantined) }

// errQuarantined marks the refusal for a shard in quarantine. It matches ErrUnavailable instead of ErrInvalid, so that
// whatever outlasts an outage also outlasts a quarantine.
var errQuarantined = errors.Join(ErrDamaged, ErrUnavailable)

// mayBeDueToOneKey reports whether a request that was refused as a whole may succeed without some of its keys.
func mayBeDueToOneKey(err error) bool {
	return errors.Is(err, ErrInvalid) || errors.Is(err, errQuarantined)
}

// refusalError is the error of a call that the client did not accept.
func refusalError(code flotillav1.Code, err error) error { return &callError{err: err, code: code} }

// withCode gives the error of a read a method Code, if it has none.
func withCode(err error) error {
	if _, hasCode := errors.AsType[*callError](err); hasCode || err == nil {
		return err
	}
	if errors.Is(err, ErrInvalid) {
		return refusalError(flotillav1.Code_INVALID, err)
	}
	return refusalError(flotillav1.Code_UNAVAILABLE, err)
}

// errorOf turns a failure of the router, which sends and retries requests, into the error that the caller gets. f.Reason is
// why the router gave up, f.Last why its last attempt failed, and f.Possible is true if a write may have taken effect.
func errorOf(f *routing.Failure) error {
	err := explain(f)
	if f.Possible {
		return &UnknownOutcomeError{Write: f.Write, Cause: err}
	}
	return &callError{Tag: refusals.NewTag(refusals.OfTag(f)), err: err, code: codeOf(f)}
}

// explain says why a call failed.
func explain(f *routing.Failure) error {
	detail := detailOf(f)
	if f.Last == routing.CauseNoSpace {
		return &explainedError{detail, []error{ErrNoSpace}}
	}
	switch f.Reason {
	case routing.ReasonDeadline:
		if refusals.OfTag(f) == refusals.Damaged {
			return interruptedError(context.DeadlineExceeded, f.Message, ErrUnavailable, ErrDamaged)
		}
		causes := causeErrors(f.Last)
		if f.Delayed && !f.Possible && !slices.Contains(causes, ErrBusy) {
			return interruptedError(context.DeadlineExceeded, "the node or the link is overloaded: "+detail, append(causes, ErrBusy)...)
		}
		return interruptedError(context.DeadlineExceeded, detail, causes...)
	case routing.ReasonCancelled:
		return context.Canceled
	case routing.ReasonClosed:
		return ErrClosed
	case routing.ReasonCrossShard:
		return &explainedError{withPrefix(ErrCrossShard.Error(), detail), []error{ErrCrossShard}}
	case routing.ReasonInvalid:
		if f.Quarantined {
			return &explainedError{detail, []error{errQuarantined}}
		}
		return invalidOrDenied(refusals.OfTag(f), detail)
	case routing.ReasonSessionExpired:
		return &explainedError{withPrefix(ErrSessionExpired.Error(), detail), []error{ErrSessionExpired}}
	}
	return &explainedError{withPrefix(ErrInternal.Error(), detail), []error{ErrInternal}}
}

// invalidOrDenied converts an INVALID response into an error.
func invalidOrDenied(kind refusals.Kind, message string) error {
	switch kind {
	case refusals.Denied:
		return &explainedError{message, []error{ErrDenied}}
	case refusals.Damaged:
		return &explainedError{message, []error{ErrDamaged, ErrInvalid}}
	case refusals.WrongType:
		return &explainedError{message, []error{ErrWrongType}}
	case refusals.Changed:
		return snapshot.ErrChanged
	case refusals.ViewLost:
		return &explainedError{withPrefix(ErrViewLost.Error(), message), []error{ErrViewLost}}
	case refusals.ReadOnly:
		return &explainedError{message, []error{ErrInvalid}}
	}
	return &explainedError{withPrefix(ErrInvalid.Error(), message), []error{ErrInvalid}}
}

// interruptedError returns the error for an operation whose context ended before it was complete. ctxErr is the
// context's error, and detail describes what the operation was waiting for. The result matches ctxErr and each error in
// wrapped.
func interruptedError(ctxErr error, detail string, wrapped ...error) error {
	summary := "cancelled"
	if errors.Is(ctxErr, context.DeadlineExceeded) {
		summary = "timed out"
	}
	return &explainedError{withPrefix(summary, detail), append([]error{ctxErr}, wrapped...)}
}

// withPrefix returns "prefix: text", or only text if the two are equal.
func withPrefix(prefix, text string) string {
	if text == prefix {
		return text
	}
	return prefix + ": " + text
}

// detailOf describes the last attempt. It puts the cause before the message only after a timeout, and only if the message
// does not explain itself.
func detailOf(f *routing.Failure) string {
	code := flotillav1.Code(f.Last)
	switch {
	case f.Message == "" || storedtext.IsOnlyUnknown(f.Message):
		// The message adds nothing to the code.
		return f.Last.String()
	case f.Reason != routing.ReasonDeadline, f.Last == routing.CauseNoSpace, f.Last == routing.CauseNoMap, f.Last == routing.CauseForeign, f.Last == routing.CauseLocked,
		code == flotillav1.Code_NO_QUORUM, code == flotillav1.Code_UNKNOWN:
		return f.Message
	}
	return withPrefix(f.Last.String(), f.Message)
}

// causeErrors returns the errors that a failed call should match, given why its last attempt failed.
func causeErrors(c routing.Cause) []error {
	switch c {
	case routing.CauseUnsent, routing.CauseNoMap, routing.CauseNobody, routing.CauseLost, routing.CauseSilent:
		return []error{ErrUnavailable}
	case routing.CauseForeign:
		return []error{ErrUnavailable, ErrOtherCluster}
	case routing.CauseWindow, routing.CauseLocked, routing.CauseClosed:
		return []error{ErrBusy}
	}
	switch flotillav1.Code(c) {
	case flotillav1.Code_BUSY:
		return []error{ErrBusy}
	case flotillav1.Code_NO_QUORUM:
		return []error{ErrNoQuorum}
	case flotillav1.Code_UNAVAILABLE:
		return []error{ErrUnavailable}
	}
	return nil
}

// codeOf returns the response code that best describes the failure of a call that had no effect.
func codeOf(f *routing.Failure) flotillav1.Code {
	switch f.Reason {
	case routing.ReasonInvalid, routing.ReasonCrossShard:
		return flotillav1.Code_INVALID
	case routing.ReasonSessionExpired:
		return flotillav1.Code_SESSION_EXPIRED
	case routing.ReasonInternal:
		return flotillav1.Code_INTERNAL
	case routing.ReasonClosed:
		return flotillav1.Code_UNAVAILABLE
	}
	switch f.Last {
	case routing.CauseWindow, routing.CauseLocked, routing.CauseClosed:
		return flotillav1.Code_BUSY
	case routing.Cause(flotillav1.Code_NOT_LEADER), routing.Cause(flotillav1.Code_MOVED),
		routing.Cause(flotillav1.Code_BUSY), routing.Cause(flotillav1.Code_NO_QUORUM):
		return flotillav1.Code(f.Last)
	}
	return flotillav1.Code_UNAVAILABLE
}
