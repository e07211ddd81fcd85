package rsm

import (
	"errors"
	"slices"
)

// Errors that callers can act on. Test for them with errors.Is.
var (
	// ErrUnknownOutcome means that a command may have taken effect, or may still do so. The error also
	// wraps the reason why Propose stopped waiting, such as the error of its context.
	ErrUnknownOutcome = errors.New("rsm: outcome unknown")
	// ErrClosed means that the host was closed, or has failed.
	ErrClosed = errors.New("rsm: the host is closed")
	// ErrNotMember means that this node has no replica of the group to read from.
	ErrNotMember = errors.New("rsm: this node is not a member of the group")
	// ErrDeleted means that the group was deleted.
	ErrDeleted = errors.New("rsm: the group was deleted")
	// ErrRestoring means that a restore of the group is running, or was interrupted and must be repeated.
	ErrRestoring = errors.New("rsm: a restore of the group is not finished")
	// ErrBadBackup means that a backup is damaged, incomplete, or of a later version.
	ErrBadBackup = errors.New("rsm: bad backup")
	// ErrTooLarge means that a command, one of its keys, its changes or its result exceeds a limit.
	ErrTooLarge = errors.New("rsm: too large")
	// ErrUnknownCommand is for an ApplyFunc to return or wrap, if a later version of the program may know the command.
	// The replica then halts before that command until the program is started again. It still votes and keeps the log.
	// If no replica knows the command, the whole group waits. So check commands before you propose them.
	ErrUnknownCommand = errors.New("rsm: this version of the program does not know the command")
)

// RejectedError is what Propose returns if the ApplyFunc has returned an error. The command has
// changed nothing.
//
// The error may come from another process, so only its text is left. errors.Is finds a sentinel error
// by comparing texts. errors.As does not find your own types: put details into a result instead.
type RejectedError struct {
	// texts holds the messages of the error and of the errors that it wraps.
	texts []string
}

// Error returns the text of the ApplyFunc's error.
func (e *RejectedError) Error() string {
	if len(e.texts) == 0 {
		return "rsm: the command was rejected"
	}
	return e.texts[0]
}

// Is reports whether target has the text of the ApplyFunc's error, or of one that it wraps.
func (e *RejectedError) Is(target error) bool {
	return target != nil && slices.Contains(e.texts, target.Error())
}
