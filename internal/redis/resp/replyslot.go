package resp

import (
	"cmp"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

// slot holds the reply to one command until it is written. Slots queue in command order, and responses fill them in any
// order.
type slot struct {
	call  callInfo
	reply reply.Reply
	// fault is the error line of a failed request. If it is set, it is written instead of reply.
	fault string
	// applied is true if a write of the command has succeeded.
	applied bool
	// missingOps is the number of operations without a response, plus one until all of them have been queued.
	missingOps int
	// weight is the memory charged to the connection for this slot.
	weight int
	// valueBytes is the size of the values in reply.
	valueBytes int
	// packed holds the encoded replies to many commands, or subscription confirmations.
	packed []byte
	// refusedCount is the number of refused commands that share this reply.
	refusedCount int
	resp3        bool
	// silent is true if CLIENT REPLY OFF or SKIP suppresses the reply.
	silent bool
	// pushed is true once the slot is in the connection's queue of replies.
	pushed bool
	// pending is true if the slot waits for something other than a request; see outbox.go.
	pending bool

	// expectedBytes is the estimated size of the values, until the reply is complete.
	expectedBytes int
	// grant is the memory reserved for the command. It is nil if the command needs none, or has been answered.
	grant *grant

	// script is the script that the command runs, if any.
	script *script.Script

	// outageCursor is not 0 if the command scans a collection. If the shard is down, an empty page returns this cursor.
	outageCursor uint64
	// isBriefScan is true if that scan waits only for scanWait.
	isBriefScan bool

	// messages, if set, are written instead of a reply.
	messages []*message
	// isBarrier is true if later messages must not overtake this reply; see pipe.makeBarrier.
	isBarrier bool
	// isCached is true if the client may cache the reply until it gets an invalidation.
	isCached bool
	// isRedirect is true if the reply is a MOVED error.
	isRedirect bool
}

// callInfo describes a slot's command for statistics and the slow log.
type callInfo struct {
	cmd       *command
	arrivedAt time.Time
	// firstArg is the first argument, which is usually the key.
	firstArg []byte
	// key is the first key, if that is not the first argument.
	key      []byte
	argCount int32
	// database is the database that the client had selected.
	database uint8
	// queued is true if the command was queued in a transaction.
	queued bool
	path   path
}

// path records a command's shard and the breakdown of its latency. If the command needed several requests, it describes
// the last one to complete.
type path struct {
	// wasSent is true if the command was sent to a shard.
	wasSent bool
	shard   uint32
	// delayedUs is the time from the command's arrival until its request was submitted.
	delayedUs uint32
	// spentUs is the time spent at the group's leader; see flotillav1.Response.
	spentUs uint32
	// logUs is the part of spentUs that was needed to log, replicate and apply the command.
	logUs uint32
}

// fail replaces the reply by an error line, unless an earlier part has already failed.
func (s *slot) fail(fault string) {
	s.fault = cmp.Or(s.fault, fault)
	s.reply = reply.Reply{}
}

// errorText returns the error line of a complete reply, or "" if the reply is not an error.
func (s *slot) errorText() string {
	r := &s.reply
	switch {
	case s.fault != "":
		return s.fault
	case r.Kind == reply.KindEncoded && len(r.Data) > 0 && reply.Kind(r.Data[0]) == reply.KindError:
		if decoded, err := reply.Decode(r.Data); err == nil {
			return decoded.Text
		}
	case r.Kind == reply.KindError:
		return r.Text
	}
	return ""
}

func (s *slot) write(w *reply.Writer) {
	switch {
	case s.messages != nil:
		writeMessages(w, s.messages)
	case s.packed != nil:
		w.Flush()
		w.Write(s.packed)
	case s.refusedCount > 0:
		for range s.refusedCount {
			w.Reply(&s.reply, s.resp3)
		}
	case s.silent:
	case s.fault != "":
		fault := reply.Error(s.fault)
		w.Reply(&fault, s.resp3)
	default:
		w.Reply(&s.reply, s.resp3)
	}
}
