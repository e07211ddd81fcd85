package resp

import (
	"cmp"
	"errors"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

// codeOf returns the code of an error from Lane.Submit.
func codeOf(err error) flotillav1.Code {
	var codedErr interface{ Code() flotillav1.Code }
	if errors.As(err, &codedErr) {
		return codedErr.Code()
	}
	return flotillav1.Code_UNKNOWN
}

// answerCode returns the code of a request's response or error.
func answerCode(resp *flotillav1.Response, err error) flotillav1.Code {
	switch {
	case err != nil:
		return codeOf(err)
	case resp == nil:
		return flotillav1.Code_UNKNOWN
	}
	return resp.Code
}

// faultText returns the error line for a failed request, or "" if the request succeeded.
func faultText(resp *flotillav1.Response, err error) string {
	code, message := answerCode(resp, err), resp.GetMessage()
	if err != nil {
		message = err.Error()
		if reason := errors.Unwrap(err); code == flotillav1.Code_UNKNOWN && reason != nil {
			// Use only the reason, because codeText adds that the outcome is unknown.
			message = reason.Error()
		}
	}
	switch {
	case code == flotillav1.Code_OK && err == nil:
		return ""
	case isNoSpace(resp, err):
		return noSpace + cmp.Or(message, "no space left for new data")
	}
	return codeText(code, cmp.Or(refusals.Of(err), refusals.OfResponse(resp.GetRefusal(), message)), message)
}

// isNoSpace reports whether a write was refused because disks are nearly full.
func isNoSpace(resp *flotillav1.Response, err error) bool {
	var spaceErr interface{ NoSpace() bool }
	if errors.As(err, &spaceErr) {
		return spaceErr.NoSpace()
	}
	return resp.GetNoSpace()
}

// notApplied begins an error line if the command had no effect and may succeed later. Redis
// has codes for such cases (TRYAGAIN, CLUSTERDOWN, LOADING and more), but some clients react
// to them by sending a whole pipeline again, including commands that have taken effect. No
// client knows this code, so all of them return the error to the application.
const notApplied = "NOTAPPLIED "

// errEarlierFailed is for a command that was not sent, because of the commands before it.
const (
	msgEarlierFailed = "earlier commands have failed or got no answer in time"
	errEarlierFailed = notApplied + msgEarlierFailed
)

// errExecRefused begins the error line of an EXEC that was refused.
const errExecRefused = "EXECABORT Transaction discarded because of: "

// phpredis, the usual PHP client, returns false for an error that begins with ERR, and throws an exception for other
// errors. Applications easily overlook the false. So ERR is used only for errors that redis-server also returns. Other
// errors have one of these prefixes.
const (
	noSpace           = "OOM "
	damaged           = "DAMAGED "
	unsupported       = reply.UnsupportedPrefix
	unknownCode       = "UNKNOWN "
	internalCode      = "INTERNAL "
	errUnknownOutcome = unknownCode + "outcome unknown: "
	errInternal       = reply.InternalErrorPrefix
	errBadResponse    = errInternal + ": the answer does not fit the request"
)

// unknownOutcome is the error line of a command that may have taken effect.
func unknownOutcome(reason string) string {
	return errUnknownOutcome + reason + "; check the data before you repeat the command"
}

// leavesOutcomeOpen reports whether an error line allows that the command has taken effect.
func leavesOutcomeOpen(fault string) bool {
	return strings.HasPrefix(fault, unknownCode) || strings.HasPrefix(fault, internalCode)
}

// partialFailure returns the error line for a command that has at least partly taken effect. The line must not suggest
// that the command had no effect.
func partialFailure(fault string) string {
	reason, wasNotApplied := strings.CutPrefix(fault, notApplied)
	switch {
	case leavesOutcomeOpen(fault):
		return fault
	case !wasNotApplied:
		reason = withoutCode(fault)
	}
	return unknownOutcome("it failed for some of its keys: " + reason)
}

// codeText is the error line for a code. It must not begin like an error to which some clients
// react by sending commands again. TestNoErrorInvitesARepeat has a list of those.
func codeText(code flotillav1.Code, kind refusals.Kind, message string) string {
	switch code {
	case flotillav1.Code_NO_QUORUM:
		return notApplied + cmp.Or(message, "the group has no quorum")
	case flotillav1.Code_UNAVAILABLE:
		return notApplied + cmp.Or(message, "no node serves the shard now")
	case flotillav1.Code_BUSY:
		return notApplied + cmp.Or(message, "busy")
	case flotillav1.Code_NOT_LEADER:
		return notApplied + cmp.Or(message, "the group has no known leader")
	case flotillav1.Code_MOVED:
		return notApplied + cmp.Or(message, "the shard is moving")
	case flotillav1.Code_INVALID:
		if kind == refusals.Denied || kind == refusals.ReadOnly || kind == refusals.WrongType {
			return message // It begins with Redis's code.
		}
		if kind == refusals.Damaged {
			return damaged + message
		}
		return unsupported + cmp.Or(message, "invalid request")
	case flotillav1.Code_UNKNOWN:
		return unknownOutcome(cmp.Or(message, protocol.TimedOut))
	case flotillav1.Code_SESSION_EXPIRED:
		return unknownOutcome(cmp.Or(message, "the session has ended"))
	}
	if rest, found := storedtext.CutInternalError(message); found {
		return errInternal + rest
	}
	if message == "" {
		return errInternal
	}
	return errInternal + ": " + message
}

// withoutCode strips a generic error code, such as ERR, from the start of an error line.
func withoutCode(fault string) string {
	code, text, _ := strings.Cut(fault, " ")
	switch code + " " {
	case "ERR ", unsupported, internalCode:
		return text
	}
	return fault
}
