package batches

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// Once makes a command take effect at most once, even if different clients send it; see flotillav1.Once. The reply is
// stored in a receipt, which is written like a key as part of the program's changes. So the receipt is atomic with the
// command, and is replicated, moved and backed up like any key.
type Once struct {
	// Key is the command's first key, with which the receipt is stored. ID is the client's name for the command, and
	// Digest is a hash of its arguments.
	Key, ID, Digest []byte
	// KeepMs is how long the receipt is kept.
	KeepMs int64
	// IsBlocking is true for a blocking command. A null reply, which means that it found nothing, is then not stored.
	IsBlocking bool
	// KeepsErrors is true if an error reply is stored too.
	KeepsErrors bool
}

const onceReusedText = reply.UnsupportedPrefix + "the ID of ONCE was used for another command on this key"

// runWithReceipt is like RunCommand, but returns the stored reply if the command has run before with ONCE.
func (x *Interpreter) runWithReceipt(env *Env, c *Command) (r reply.Reply, mustUndo bool) {
	if c.Once == nil {
		return x.RunCommand(env, c)
	}
	receipt := env.Space.Receipt(c.Once.Key, c.Once.ID)
	digest := digestOf(c)
	if body := receipt.Body(); body != nil {
		encoded, sameCommand := bytes.CutPrefix(body, digest)
		storedReply, err := reply.Decode(encoded)
		if !sameCommand || err != nil {
			return reply.Error(onceReusedText), false
		}
		if c.Once.IsBlocking && storedReply.IsNull() {
			return reply.OK(), false
		}
		return storedReply, false
	}
	r, mustUndo = x.RunCommand(env, c)
	isUnstoredError := r.IsError() && !c.Once.KeepsErrors
	foundNothing := c.Once.IsBlocking && r.IsNull()
	if mustUndo || isUnstoredError || foundNothing {
		return r, mustUndo
	}
	if r.EncodedBytes() > limits.OnceReplyBytesMax {
		return reply.Error(fmt.Sprintf("ONCE keeps replies of up to %d KiB", limits.OnceReplyBytesMax>>10)), true
	}
	receipt.Keep(r.Append(slices.Clone(digest)), env.Space.Now()+c.Once.KeepMs)
	return r, false
}
