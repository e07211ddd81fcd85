package rsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// assign is a state machine for commands of the form KEY=VALUE.
func assign(s *State, command []byte) ([]byte, error) {
	key, value, _ := bytes.Cut(command, []byte("="))
	s.Set(string(key), value)
	return nil, nil
}

const sourceGroup = 7

// withBackup runs a test with nodes 1 to 3, whose group 1 is empty. The test gets a backup of sourceGroup, and the keys
// and values in it. Restoring that backup takes many commands.
func withBackup(t *testing.T, test func(t *testing.T, w *world, backup []byte, keys map[string]string)) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.tune = func(_ raft.NodeID, o *Options) { o.partBytes = 50 }
		w.start(1, 2, 3)
		source, err := w.node(1).Group(sourceGroup, []raft.NodeID{1}, assign)
		w.must(err)
		keys := map[string]string{"": "no key", "empty": "", "k": "41", "long": strings.Repeat("abcdefg", 25)}
		for i := range 10 {
			keys[fmt.Sprint("key", i)] = fmt.Sprint("value", i)
		}
		for key, value := range keys {
			_, err := source.Propose(w.timeout(time.Minute), []byte(key+"="+value))
			w.must(err)
		}
		var backup bytes.Buffer
		w.must(source.Backup(w.timeout(callMax), &backup))
		test(t, w, backup.Bytes(), keys)
	})
}

func (w *world) restore(node raft.NodeID, backup io.Reader) error {
	return w.groupAt(node).Restore(w.timeout(time.Minute), sourceGroup, backup)
}

func (w *world) wantKeys(want map[string]string, nodes ...raft.NodeID) {
	w.t.Helper()
	for _, node := range nodes {
		got := make(map[string]string)
		w.must(w.groupAt(node).Read(w.timeout(time.Minute), func(v *View) error {
			for key, value := range v.Prefix("") {
				got[key] = string(value)
			}
			return nil
		}))
		if !maps.Equal(got, want) {
			w.t.Fatalf("node %d has %v, want %v", node, got, want)
		}
	}
}

// callbackReader is an empty reader that calls a function when it is read.
type callbackReader func()

func (f callbackReader) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// interruptedReader returns a reader that calls f in the middle of a backup.
func interruptedReader(backup []byte, f func()) io.Reader {
	half := len(backup) / 2
	return io.MultiReader(bytes.NewReader(backup[:half]), callbackReader(f), bytes.NewReader(backup[half:]))
}

func TestARestoreSurvivesTheLossOfTheLeader(t *testing.T) {
	withBackup(t, func(t *testing.T, w *world, backup []byte, keys map[string]string) {
		leader, _, _ := w.roles()
		w.start(4)
		w.must(w.restore(4, interruptedReader(backup, func() { w.kill(leader) })))
		w.start(leader)
		w.wantKeys(keys, 1, 2, 3)
		w.wantAdd(1, 42)

		wantError(t, w.restore(1, bytes.NewReader(backup)), "the group has keys")
		w.wantRead(3, 42)
	})
}

func TestABadBackupHasNoEffect(t *testing.T) {
	withBackup(t, func(t *testing.T, w *world, backup []byte, keys map[string]string) {
		if group, err := VerifyBackup(iotest.OneByteReader(bytes.NewReader(backup))); group != sourceGroup || err != nil {
			t.Fatalf("VerifyBackup returned group %d and error %v, want the source group", group, err)
		}
		badBackups := [][]byte{append(slices.Clone(backup), 0)}
		for i := range backup {
			flipped := slices.Clone(backup)
			flipped[i] ^= 1 << (i % 8)
			badBackups = append(badBackups, flipped, backup[:i])
		}
		for i, badBackup := range badBackups {
			_, err := VerifyBackup(bytes.NewReader(badBackup))
			wantError(t, err, "", ErrBadBackup)
			if i%75 == 0 {
				wantError(t, w.restore(1, bytes.NewReader(badBackup)), "", ErrBadBackup)
				w.wantKeys(nil, 3)
			}
		}
		head := slices.Clone(backup[:backupHeadBytes-4])
		head[len(backupMagic)]++
		wantError(t, w.restore(1, bytes.NewReader(appendChecksum(head))), "version 2", ErrBadBackup, raft.ErrNewerVersion)
		wantError(t, w.groupAt(1).Restore(t.Context(), 1, bytes.NewReader(backup)), "is of group 7, not of group 1")

		ctx, cancel := context.WithCancel(t.Context())
		wantError(t, w.groupAt(1).Restore(ctx, sourceGroup, interruptedReader(backup, cancel)), "", context.Canceled)
		w.wantKeys(nil, 1, 2, 3)
		w.wantAdd(2, 1)
	})
}

func TestHalfARestoreIsNeverVisible(t *testing.T) {
	withBackup(t, func(t *testing.T, w *world, backup []byte, keys map[string]string) {
		damaged := bytes.ReplaceAll(backup, []byte("key0"), []byte("kex0"))
		err := w.restore(1, interruptedReader(damaged, func() { w.kill(1) }))
		wantError(t, err, "could not undo", ErrRestoring)
		if errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("the restore cannot have succeeded, but the error is %q", err)
		}
		w.must(w.node(2).Close())
		w.must(w.node(3).Close())
		w.start(1, 2, 3)
		_, err = add(w.timeout(time.Minute), w.groupAt(2), "k")
		wantError(t, err, "", ErrRestoring)
		_, err = read(w.timeout(callMax), w.groupAt(3), "k")
		wantError(t, err, "", ErrRestoring)
		wantError(t, w.groupAt(1).Backup(w.timeout(callMax), io.Discard), "", ErrRestoring)

		w.must(w.restore(3, bytes.NewReader(backup)))
		w.wantKeys(keys, 1, 2, 3)
	})
}

func TestTheLaterOfTwoRestoresWins(t *testing.T) {
	withBackup(t, func(t *testing.T, w *world, backup []byte, keys map[string]string) {
		err := w.restore(1, interruptedReader(backup, func() { w.must(w.restore(2, bytes.NewReader(backup))) }))
		wantError(t, err, "another restore")
		w.wantKeys(keys, 1, 2, 3)
	})
}

// callbackWriter runs a function before each write.
type callbackWriter struct {
	bytes.Buffer
	beforeWrite func()
}

func (b *callbackWriter) Write(p []byte) (int, error) {
	b.beforeWrite()
	return b.Buffer.Write(p)
}

func TestABackupShowsTheMomentOfItsCall(t *testing.T) {
	inWorld(t, 2 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		leader, follower, _ := w.roles()
		sum := 0
		backup := &callbackWriter{beforeWrite: func() {
			sum++
			w.wantAdd(leader, sum)
		}}
		backup.beforeWrite()
		w.must(w.groupAt(follower).Backup(w.timeout(time.Minute), backup))
		target := w.node(3).groups[2]
		w.must(target.Restore(w.timeout(time.Minute), 1, backup))
		if got, err := read(w.timeout(callMax), target, "k"); got != 1 || err != nil {
			t.Fatalf("the restored counter is %d (error: %v), want 1, its value when Backup was called", got, err)
		}
	})
}

func TestTruncatedControlCommandsAreRejected(t *testing.T) {
	command := encodeCommand(ticket{}, piece{key: []byte("key"), value: []byte("value")}.appendTo(phase{partCount: 1}.encode()))
	command[0] = controlVersion
	for n := range len(command) + 1 {
		isValid := n == len(command) || n == headerBytes+phaseBytes
		if err := checkCommand(command[:n]); (err == nil) != isValid {
			t.Errorf("checkCommand of the first %d bytes returned %v; only a command that ends after its phase or after its piece is valid", n, err)
		}
	}
}
