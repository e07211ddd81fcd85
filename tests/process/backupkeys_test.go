//go:build process && long

package process

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/archives"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// selection is a set of keys, with the flags that make "flotilla backup restore" restore only these keys. It has
// strings, and a hash that is large enough to be stored in many parts (pages).
type selection struct {
	flags  []string
	rdb    *redis.Client
	prefix string
}

const selectedFields = 4000

func (s *selection) keys() []string { return numberedKeys(s.prefix+"text", 800) }
func (s *selection) hash() string   { return s.prefix + "hash" }

func selectedText(i int) string  { return strings.Repeat(rows{seed: 3}.value(i), 64) }
func selectedField(i int) string { return fmt.Sprintf("%0100d", i) }

func (s *selection) store(t *testing.T) {
	t.Helper()
	if _, err := s.rdb.Pipelined(t.Context(), func(p redis.Pipeliner) error {
		for i, key := range s.keys() {
			p.Set(t.Context(), key, selectedText(i), 0)
		}
		for i := range selectedFields {
			p.HSet(t.Context(), s.hash(), fmt.Sprint(i), selectedField(i))
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

func (s *selection) check(t *testing.T) {
	t.Helper()
	for i, key := range s.keys() {
		if text, err := s.rdb.Get(t.Context(), key).Result(); err != nil || text != selectedText(i) {
			t.Fatalf("%s differs from what was written: got %d bytes, %v", key, len(text), err)
		}
	}
	fields, err := s.rdb.HGetAll(t.Context(), s.hash()).Result()
	if err != nil || len(fields) != selectedFields {
		t.Fatalf("the hash has %d fields (%v), want %d", len(fields), err, selectedFields)
	}
	for i := range selectedFields {
		if fields[fmt.Sprint(i)] != selectedField(i) {
			t.Fatalf("field %d is %q", i, fields[fmt.Sprint(i)])
		}
	}
}

func (s *selection) delete(t *testing.T) {
	t.Helper()
	if err := s.rdb.Del(t.Context(), append(s.keys(), s.hash())...).Err(); err != nil {
		t.Fatal(err)
	}
}

// TestRestoresThatAreRepeated restores selected keys and a whole backup. It kills, repeats and abandons these
// restores, and checks that a restore is refused if it would overwrite a change.
func TestRestoresThatAreRepeated(t *testing.T) {
	t.Parallel()
	// With only two shards, a restore takes many steps.
	c := processes.BootstrapDev(t, 1, cluster.Shape{Shards: 2, Groups: 2})
	selections := []*selection{
		{[]string{"--prefix", "user:"}, databaseAt(t, c.RESP(0), 0), "user:"},
		{[]string{"--database", "3"}, databaseAt(t, c.RESP(0), 3), ""},
	}
	for _, s := range selections {
		s.store(t)
	}
	dir := filepath.Join(t.TempDir(), "backups")
	runBackup(t, c, "create", dir)
	record := archives.Records(t, dir)[0]
	selections[0].rdb.Set(t.Context(), "later", "kept", 0)
	for _, s := range selections {
		t.Run(strings.Join(s.flags, " "), func(t *testing.T) {
			restoreSelection(t, c, s, append([]string{"restore", dir}, s.flags...))
		})
	}
	if laterValue, err := selections[0].rdb.Get(t.Context(), "later").Result(); laterValue != "kept" {
		t.Errorf("a key that was not to be restored is %q, %v", laterValue, err)
	}

	flush := func() {
		if err := selections[0].rdb.FlushAll(t.Context()).Err(); err != nil {
			t.Fatal(err)
		}
	}
	node := flotillav1.NewBackupClient(c.Conn(0))
	restoreAllArgs, hasWritten := []string{"restore", dir}, func() bool { return storedRecords(t, node, record) > 0 }
	for abandoned := false; !abandoned; {
		killWhileWriting(t, c, flush, hasWritten, restoreAllArgs)
		_, stderr, code := c.Run("backup", "abandon", record.Name, "--server", c.GRPC(0))
		abandoned = code == 0
		if !abandoned && !strings.Contains(stderr, "nothing was deleted") && !strings.Contains(stderr, "still has keys") { // the restore was killed too late
			t.Fatalf("backup abandon: exit %d: %s", code, stderr)
		}
	}
	for _, s := range selections {
		if n, err := s.rdb.DBSize(t.Context()).Result(); n != 0 || err != nil {
			t.Errorf("after backup abandon there are %d keys, %v", n, err)
		}
	}
	killWhileWriting(t, c, flush, hasWritten, restoreAllArgs)
	stdout, stderr, code := c.Run(append([]string{"backup"}, restoreAllArgs...)...)
	t.Log(stdout, stderr)
	if code != 0 && !strings.Contains(stderr, "is already restored") {
		t.Fatalf("the restore was not continued: exit %d", code)
	}
	for _, s := range selections {
		s.check(t)
	}
}

func restoreSelection(t *testing.T, c *processes.Cluster, s *selection, restoreArgs []string) {
	changedValue := strings.Repeat("x", len(selectedField(7)))
	s.rdb.HSet(t.Context(), s.hash(), "7", changedValue)
	s.rdb.Del(t.Context(), s.keys()[0])
	if _, stderr, code := c.Run(append([]string{"backup"}, restoreArgs...)...); code == 0 || !strings.Contains(stderr, "is not from this backup") {
		t.Errorf("a restore over a changed key must be refused; got exit %d: %s", code, stderr)
	}
	if field, err := s.rdb.HGet(t.Context(), s.hash(), "7").Result(); field != changedValue {
		t.Errorf("a restore that was refused has written %q, %v", field, err)
	}
	hasWritten := func() bool {
		n, err := s.rdb.Exists(t.Context(), s.keys()[:2]...).Result() // these keys are restored first
		return err == nil && n > 0
	}
	killWhileWriting(t, c, func() { s.delete(t) }, hasWritten, restoreArgs)
	for range 2 {
		t.Log(runBackup(t, c, restoreArgs...))
		s.check(t)
	}
}

// killWhileWriting kills flotilla backup with -9 once it has written something. If the command finishes before the kill, it is
// run again. The function reset is called before each run.
func killWhileWriting(t *testing.T, c *processes.Cluster, reset func(), hasWritten func() bool, args []string) {
	t.Helper()
	wait.For(t, "a restore is killed before its end", func() bool {
		reset()
		command := c.StartCommand(append([]string{"backup"}, args...)...)
		wait.For(t, "the restore writes", hasWritten)
		command.Kill()
		_, _, code := command.Wait(wait.Deadline)
		return code < 0
	})
}

// storedRecords counts the keys and pages that a cluster stores. The backup record names the cluster, its groups and
// its shards. It works even while the cluster serves no clients.
func storedRecords(t *testing.T, node flotillav1.BackupClient, record *backup.Record) (n uint64) {
	t.Helper()
	for _, g := range record.Groups {
		for shard := range record.Shards {
			response, err := node.Sum(t.Context(), &flotillav1.SumRequest{ClusterId: record.ClusterID, Group: g.ID, Shard: uint32(shard)})
			if err != nil {
				t.Fatal(err)
			}
			n += response.GetSum().GetCount() // 0 if another group has the shard
		}
	}
	return n
}
