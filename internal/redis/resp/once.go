package resp

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

// "ONCE id seconds command ..." is a prefix rather than a command. The reader strips it and sends the inner command
// to the leader. The leader stores a receipt (the reply and a digest of the arguments) to detect duplicates; see
// flotillav1.Once.

// onceArgs is the number of arguments before the inner command.
const onceArgs = 3

// onceCommand returns the table row for ONCE. Its keys are those of the inner command, which it looks up in t.
func onceCommand(t *commandTable) *command {
	c := newCommand("once", "Run a command, unless it has run under this ID before", isPrefix, func(*job) {})
	c.FindKeys = func(args [][]byte) ([]int, bool) {
		inner, _ := t.lookup(args[onceArgs:])
		if inner == nil || inner.is(isPrefix) {
			return nil, false
		}
		keyPositions, ok := inner.KeysOf(args[onceArgs:])
		for i := range keyPositions {
			keyPositions[i] += onceArgs
		}
		return keyPositions, ok
	}
	return c
}

// unwrap replaces the job's command with the one that follows ONCE, or returns an error line.
func (j *job) unwrap() (fault string) {
	id, args := j.arg(1), j.args[onceArgs:]
	seconds, isNumber := syntax.ParseInt(j.arg(2))
	switch {
	case len(id) == 0 || len(id) > limits.OnceIDBytesMax:
		return fmt.Sprintf(unsupported+"the ID of ONCE has 1 to %d bytes", limits.OnceIDBytesMax)
	case !isNumber || seconds < 1 || seconds > limits.OnceSecondsMax:
		return fmt.Sprintf(unsupported+"ONCE keeps a reply for 1 to %d seconds", limits.OnceSecondsMax)
	case j.shards() == 0:
		return errNoShards
	}
	cmd, fault := j.c.commands.lookup(args)
	if fault != "" {
		return fault
	}
	if cmd.is(isPrefix) || cmd.Group == "pubsub" || cmd.Group == "transactions" {
		return unsupported + "'" + cmd.Name + "' cannot follow ONCE: it is for commands on keys, also between MULTI and EXEC"
	}
	// A command with invalid arguments needs no receipt: it fails later, without an effect.
	keyPositions, hasValidArgs := cmd.KeysOf(args)
	hasPossibleKey := len(possibleKeys(j.c.nextDatabase(), args, keyPositions)) > 0
	// Only a script can have an effect without a key that could hold its receipt.
	needsKey := len(keyPositions) == 0 || cmd.Group == "scripting"
	if hasValidArgs && needsKey && !hasPossibleKey {
		return unsupported + "ONCE needs a command that names a key, and '" + cmd.Name + "' names none"
	}
	if hasPossibleKey && !cmd.Reads() {
		j.once = &once{id: bytes.Clone(id), digest: digestOf(cmd, args), keepMs: seconds * 1000}
	}
	j.cmd, j.args = cmd, args
	return ""
}

// digestOf returns a hash that identifies a command and its arguments. EVAL and EVALSHA of the same script have the
// same hash, because libraries fall back from one to the other.
func digestOf(cmd *command, args [][]byte) []byte {
	h := sha256.New()
	name := cmd.Name
	switch name {
	case "eval":
		name = script.SHA1(args[1])
		args = args[1:]
	case "evalsha":
		name = strings.ToLower(string(args[1]))
		args = args[1:]
	}
	for _, arg := range append([][]byte{[]byte(name)}, args[1:]...) {
		h.Write(binary.AppendUvarint(nil, uint64(len(arg))))
		h.Write(arg)
	}
	return h.Sum(nil)[:limits.OnceDigestBytes]
}
