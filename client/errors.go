package client

import (
	"errors"
	"fmt"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// Errors that a caller can act on. Match them with errors.Is.
//
// If a write fails, look for ErrUnknownOutcome first. Such an error may match others too, for example ErrUnavailable,
// which say why the outcome is unknown. If a write or transaction fails with any other error, it had no effect and
// will have none. Batch and Clear send several requests, of which some may have succeeded.
var (
	// ErrNotFound means that the key does not exist, or that it has no such field, member or element.
	ErrNotFound = errors.New("no such key")
	// ErrConditionFailed means that a condition was not met, and that nothing was
	// written. errors.As finds a *ConditionError with the current item.
	ErrConditionFailed = errors.New("condition not met")
	// ErrUnknownOutcome means that a write may have taken effect, or may still take
	// effect. errors.As finds an *UnknownOutcomeError. Client.Outcome finds out what
	// happened.
	ErrUnknownOutcome = errors.New("outcome unknown")
	// ErrNoQuorum means that a majority of the replicas that hold the key cannot be
	// reached.
	ErrNoQuorum = errors.New("no quorum")
	// ErrBusy means that the cluster or this client has too many requests in progress.
	// Try again later.
	ErrBusy = errors.New("busy")
	// ErrUnavailable means that no node could serve the request in time.
	ErrUnavailable = errors.New("unavailable")
	// ErrOtherCluster means that the known nodes now belong to another cluster, for example because the cluster was
	// recreated, or that Options.ClusterName does not fit them. Such an error also matches ErrUnavailable, but is permanent. Make a new client.
	ErrOtherCluster = errors.New("the nodes belong to another cluster than this client")
	// ErrSessionExpired means that the client's session ended before the write was
	// answered, or that the client's clock differs a lot from the cluster's.
	ErrSessionExpired = errors.New("session expired")
	// ErrInvalid means that the request is wrong, for example too large.
	ErrInvalid = errors.New("invalid request")
	// ErrDenied means that the user may not do this. The text names the access rule that the user lacks. The user is
	// Options.User, or else the common name of the client's certificate, or "default" without TLS.
	ErrDenied = errors.New("permission denied")
	// ErrWrongType means that the key holds a value of another type than the operation needs, such as
	// a hash instead of a string.
	ErrWrongType = errors.New("the key holds a value of another type")
	// ErrNoSpace means that the disks of the nodes that hold the key are nearly full.
	// Reads and deletes still work.
	ErrNoSpace = errors.New("no space left")
	// ErrDamaged means that the request needs data that a disk has damaged, and that no other
	// replica could supply it in time, or that a shard is in quarantine until an operator decides.
	// The error also matches ErrUnavailable. If a part of a large value is lost for good, it
	// matches ErrInvalid instead, because a retry cannot help.
	ErrDamaged = errors.New("data is damaged")
	// ErrCrossShard means that a request to Submit has a scan or clear together with operations on other shards. Keys
	// with a common tag in braces, such as "a{user7}" and "b{user7}", are always in the same shard.
	ErrCrossShard = errors.New("keys in different shards")
	// ErrNotAnInteger means that Incr found a value that is not a decimal 64-bit
	// integer.
	ErrNotAnInteger = errors.New("value is not an integer")
	// ErrOverflow means that the result of Incr does not fit into 64 bits.
	ErrOverflow = errors.New("increment would overflow")
	// ErrTooLarge means that the value would become larger than StringBytesMax. It also means that a write was asked
	// for a previous value of more than 11 MiB, which is the most that a write can return.
	ErrTooLarge = errors.New("value too large")
	// ErrInternal means that a server failed because of a bug or damaged data.
	ErrInternal = errors.New("internal error")
	// ErrClosed means that the Client, Watcher, Mirror or Subscription has been closed.
	ErrClosed = errors.New("client closed")
	// ErrLocked means that TryLock has found that another caller holds the lock or waits for it.
	ErrLocked = errors.New("the lock is taken")
	// ErrNotHeld means that a Lock or an Owner has ended: it was lost, unlocked or closed.
	ErrNotHeld = errors.New("the lock is not held")
	// ErrViewLost means that the nodes no longer have the moment that a View or a long Scan reads. They have restarted,
	// or needed the memory or the disk space. The text says which. Open a new view, or see ScanInterruptedError.
	ErrViewLost = errors.New("the view is lost")
	// ErrMissed means that a Subscription was interrupted and has resumed. Messages may have been lost. Messages from
	// just before the interruption may be delivered twice, if they reach the new node late.
	ErrMissed = errors.New("the subscription was interrupted, so messages may be missing")
)

// ConditionError reports a condition that was not met. It matches ErrConditionFailed.
type ConditionError struct {
	// Found is the key's current item. Its Value is set if the condition was IfVersion, IfValue or DeleteVersion, or if
	// the write had the option Previous. Value is nil if the response had no room for it, which can happen above 11
	// MiB: then read the key. If the key does not exist, only Key is set.
	Found Item
	// Present says whether the key exists.
	Present bool
}

// Error names the key and its version. It omits the value, which may be large or secret.
func (e *ConditionError) Error() string {
	if !e.Present {
		return fmt.Sprintf("%v: key %q does not exist", ErrConditionFailed, clip(e.Found.Key))
	}
	return fmt.Sprintf("%v: key %q is at version %d", ErrConditionFailed, clip(e.Found.Key), e.Found.Version)
}

// Is makes the error match ErrConditionFailed.
func (e *ConditionError) Is(target error) bool { return target == ErrConditionFailed }

// fencedError reports a false condition of Compare.Fence. Its text leaves out the key, which the caller has not chosen.
type fencedError struct{ condition *ConditionError }

func (e fencedError) Error() string {
	return ErrConditionFailed.Error() + ": the lock, owner or partition is no longer held"
}
func (e fencedError) Unwrap() []error { return []error{e.condition, ErrNotHeld} }

// CommandError is the error reply of a Redis command. The command changed nothing, except that a script keeps the
// changes that it made before the error.
type CommandError struct {
	// Code is the first word of the reply, such as ERR, WRONGTYPE or NOGROUP.
	Code    string
	Message string
}

// commandError parses an error reply.
func commandError(text string) *CommandError {
	code, message, _ := strings.Cut(text, " ")
	return &CommandError{Code: code, Message: message}
}

// Error returns the error as Redis clients see it.
func (e *CommandError) Error() string { return e.Code + " " + e.Message }

// Is makes the error match ErrDenied, ErrWrongType, ErrNotAnInteger or ErrOverflow if it means the same.
func (e *CommandError) Is(target error) bool {
	switch target {
	case ErrDenied:
		return e.Code == "NOPERM" || strings.HasPrefix(e.Message, "The user executing the script can't")
	case ErrWrongType:
		return e.Code == "WRONGTYPE"
	case ErrNotAnInteger:
		return e.Message == "hash value is not an integer"
	case ErrOverflow:
		return e.Message == "increment or decrement would overflow"
	}
	return false
}

// WriteID identifies a write for Client.Outcome.
type WriteID = routing.WriteID

// UnknownOutcomeError reports a write that may have taken effect: it was sent, but no
// answer says what happened. It matches ErrUnknownOutcome.
type UnknownOutcomeError struct {
	// Write identifies the write for Client.Outcome.
	Write WriteID
	// Cause is why the client gave up, for example context.DeadlineExceeded.
	Cause error
}

// Error gives the cause, and says what to do.
func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("%v: %v; check the data before you repeat the write", ErrUnknownOutcome, e.Cause)
}

// Is makes the error match ErrUnknownOutcome.
func (e *UnknownOutcomeError) Is(target error) bool { return target == ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return e.Cause }

// Code returns the response code UNKNOWN. Every error that Client.Submit passes to its callback has this method.
func (e *UnknownOutcomeError) Code() flotillav1.Code { return flotillav1.Code_UNKNOWN }

// clip shortens a long key for an error message.
func clip(key string) string {
	const keyShownMax = 64
	if len(key) > keyShownMax {
		return key[:keyShownMax] + "..."
	}
	return key
}
