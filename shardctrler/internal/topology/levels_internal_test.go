package topology

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// Data of a newer release must not be called "malformed", or an operator would delete good data.
func TestNewerIsNotDamaged(t *testing.T) {
	withTag := func(tag byte) []byte { return []byte{commandVersion, tag, 1, 2, 3} }
	operation := EncodeCommand(Commit{Operations: []Operation{{Body: Settle{Group: 1}}}})
	operation[lastIndexOf(operation, tagSettle)] = 200
	for what, b := range map[string][]byte{"a command": withTag(100), "the last tag": withTag(255), "a version": {commandVersion + 1, 1}, "an operation": operation} {
		_, err := DecodeCommand(b)
		if !errors.Is(err, raft.ErrNewerVersion) || strings.Contains(fmt.Sprint(err), "malformed") {
			t.Errorf("decoding %s of a newer release returned %v, want ErrNewerVersion", what, err)
		}
	}
	s := new(State)
	for what, err := range map[string]error{
		"a record":          s.load(recordKey{kind: 'Z'}.encode(), []byte{recordVersion, 1}),
		"a record's format": s.load(recordKey{kind: recordMeta}.encode(), []byte{recordVersion + 1, 1}),
	} {
		if !errors.Is(err, raft.ErrNewerVersion) || strings.Contains(fmt.Sprint(err), "malformed") {
			t.Errorf("loading %s of a newer release returned %v, want ErrNewerVersion", what, err)
		}
	}
	for what, b := range map[string][]byte{"no tag": withTag(0), "an old version": {commandVersion - 1, 1}, "a cut command": withTag(tagCommit)[:2]} {
		if _, err := DecodeCommand(b); !errors.Is(err, errMalformed) || errors.Is(err, raft.ErrNewerVersion) {
			t.Errorf("decoding a command with %s returned %v, want errMalformed", what, err)
		}
	}
}

// lastIndexOf returns the index of the last occurrence of a byte, or -1.
func lastIndexOf(b []byte, value byte) int {
	for i := len(b) - 1; i >= 0; i-- {
		if b[i] == value {
			return i
		}
	}
	return -1
}
