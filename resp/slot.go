package resp

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

// slot holds the reply to a command.
type slot struct {
	asked   asked
	reply   reply.Reply
	fault   string // error of a request, written instead of reply
	applied bool   // a write of the command has succeeded
	missing int    // parts without an answer, plus one until the reader has pushed all parts
	weight  int    // bytes counted for the connection
	values  int    // bytes of values in reply
	packed  []byte // encoded replies to many commands, or confirmations of subscriptions
	refused int    // how many commands get this reply
	resp3   bool
	silent  bool // CLIENT REPLY OFF or SKIP: nothing is written
	pushed  bool
	pending bool   // it waits for something other than requests; see pipe.addPending
	number  uint32 // in the order of the commands

	// expected is the estimated size of the values, until the reply is complete.
	expected int
	// grant is nil if the command needs none, or has been answered.
	grant *grant

	script *script.Script // that the command runs

	messages []*message // messages instead of a reply
	confirms bool       // messages that arrive later must come after it; see pipe.announce
}

// asked is what statistics need to know of the command for which a slot waits.
type asked struct {
	cmd      *command
	arrived  time.Time
	first    []byte // the first argument, mostly the key
	key      []byte // the first key, if it is another argument
	args     int32
	database uint8 // that the client had selected
	queued   bool  // in a transaction
	path     path
}

// path says where a command went, and where its time did. Of several requests, the last that was answered counts.
type path struct {
	went      bool // to a shard
	shard     uint32
	delayedUs uint32 // from its arrival until its request was submitted
	spentUs   uint32 // at the group's leader; see flotillav1.Response
	logUs     uint32 // of these, for the log, the majority and applying
}

// errorText is the error line of a complete reply, "" if it is none.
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
	case s.refused > 0:
		for range s.refused {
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
