package virtual

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/importer"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// writeFiles writes a file for each of the contents.
func (s *importFixture) writeFiles(contents ...[]byte) (files importer.Files) {
	dir := s.t.TempDir()
	for i, content := range contents {
		files.Paths = append(files.Paths, filepath.Join(dir, fmt.Sprint("file", i)))
		mustSucceed(s.t, os.WriteFile(files.Paths[i], content, 0o600))
	}
	return files
}

func (s *importFixture) importThrough(ctx context.Context, nodes backup.Cluster,
	files importer.Files) (counts importer.Counts, err error) {
	err = s.runCommandThrough(nodes, func(im *importer.Import) (err error) {
		counts, err = im.FromFiles(ctx, files)
		return err
	})
	return counts, err
}

func (s *importFixture) importFiles(contents ...[]byte) error {
	_, err := s.importThrough(s.t.Context(), backupNodes{s.c}, s.writeFiles(contents...))
	return err
}

func (s *importFixture) checkFiles(contents ...[]byte) error {
	return s.runCommand(func(im *importer.Import) error {
		_, err := im.CheckFiles(s.t.Context(), s.writeFiles(contents...))
		return err
	})
}

// interruptImport imports files, and interrupts the import before the nth request for which the function matches
// returns true.
func (s *importFixture) interruptImport(n int, matches func(any) bool, contents ...[]byte) {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	nodes, _ := s.pausedAt(n, matches, cancel)
	_, err := s.importThrough(ctx, nodes, s.writeFiles(contents...))
	failsWith(s.t, err, "run the command again")
}

func hasRecords(request any) bool {
	q, _ := request.(*flotillav1.LoadRequest)
	return len(q.GetRecords()) > 0
}

// aofWith returns an AOF whose RDB preamble sets the key "base" to 1, with the given expiry.
func aofWith(expires time.Time, commands ...string) []byte {
	file := binary.LittleEndian.AppendUint64([]byte("REDIS0009\xfa\x0caof-preamble\x011\xfc"), uint64(expires.UnixMilli()))
	return slices.Concat(file, []byte("\x00\x04base\x011\xff"), make([]byte, 8), commandLog(commands...))
}

// commandLog returns an AOF that has only commands, without an RDB preamble.
func commandLog(commands ...string) (file []byte) {
	for _, command := range commands {
		file = remote.AppendCommand(file, strings.Fields(command)...)
	}
	return file
}

func TestAnAOFKeepsRenewedKeys(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		hoursFromNow := func(hours time.Duration) time.Time { return time.Now().Add(hours * time.Hour) }
		for _, baseExpires := range []time.Time{hoursFromNow(-9), hoursFromNow(-1)} {
			mustSucceed(s.t, s.importFiles(aofWith(baseExpires, "INCR base", "PERSIST base",
				fmt.Sprint("SET renewed 7 PXAT ", hoursFromNow(-5).UnixMilli()), fmt.Sprint("EXPIREAT renewed ", hoursFromNow(1).Unix()),
				fmt.Sprint("SET expired 1 PXAT ", hoursFromNow(-2).UnixMilli()), "INCR expired")))
			s.wantKeys(map[string]int{"base": 2, "renewed": 7})
			_, err := s.kv.Clear(s.t.Context())
			mustSucceed(s.t, err)
		}
	})
}

func TestAFlushInAnAOFSparesOtherFiles(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		flushingFile := aofWith(time.Now().Add(time.Hour), "SET early 1", "FLUSHALL", "INCR late", "SELECT 1", "SET k 1")
		largeFile := commandLog(slices.Repeat([]string{"INCR many"}, 1000)...)
		mustSucceed(s.t, s.importFiles(s.master.file(), flushingFile, largeFile))
		s.master.counters["late"], s.master.counters["many"] = 1, 1000
		s.wantKeys(s.master.counters)
	})
}

func TestAKeyOfAnAOFOutlivesItsFirstDatabase(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		mustSucceed(s.t, s.importFiles(commandLog("SELECT 1", "MSET a 1 b 2", "MOVE a 0", "FLUSHDB", "MOVE b 0")))
		s.wantKeys(map[string]int{"a": 1})
	})
}

func TestAFailedAOFLeavesAnEmptyCluster(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		failsWith(s.t, s.importFiles(commandLog("SET a 1", "LPUSH a x")), "WRONGTYPE", "is open, and has no keys")
		s.wantKeys(nil)

		for _, file := range [][]byte{commandLog("SET a 1"), aofWith(time.Now().Add(time.Hour))} {
			files := s.writeFiles(file)
			nodes, _ := s.pausedAt(1, isClear, func() { os.WriteFile(files.Paths[0], append(file, commandLog("INCR a")...), 0) })
			_, err := s.importThrough(s.t.Context(), nodes, files)
			failsWith(s.t, err, "has changed since the import began", "is open, and has no keys")
			s.wantKeys(nil)
		}
	})
}

// TestAnInterruptedImportGetsOtherFiles reruns an interrupted import with other files. The rerun must be refused if
// their keys would expire too early in the cluster that the first run has closed.
func TestAnInterruptedImportGetsOtherFiles(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		renewingFile := aofWith(time.Now().Add(-time.Hour), "INCR base", "PERSIST base")
		s.interruptImport(4, hasRecords, s.master.file())
		failsWith(s.t, s.checkFiles(renewingFile), "would expire too early")
		failsWith(s.t, s.importFiles(renewingFile), "would expire too early")
		mustSucceed(s.t, s.abandon())

		s.interruptImport(4, hasRecords, s.master.file(), renewingFile)
		failsWith(s.t, s.finish(true /* sourceStopped */), "no whole copy")
		mustSucceed(s.t, s.importFiles(renewingFile))
		s.wantKeys(map[string]int{"base": 2})
	})
}

// TestOnlyTheSameFilesCompleteAnImport interrupts an import before its last group opens. Any later import opens the
// cluster, but an import of other files or from a server must report that it has imported nothing.
func TestOnlyTheSameFilesCompleteAnImport(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		for _, rerun := range []func(){
			func() { mustSucceed(s.t, s.importFiles(commandLog("SET a 1"))) },
			func() { failsWith(s.t, s.importFiles(commandLog("SET a 2")), "these files were not imported") },
			func() { s.start().wantEnd("this run has imported nothing") },
		} {
			s.interruptImport(2, isStep(flotillav1.CloseRequest_OPEN_RESTORED), commandLog("SET a 1"))
			time.Sleep(70 * time.Second) // Long enough for the position key to expire, if its group were open.
			rerun()
			s.wantKeys(map[string]int{"a": 1})
			_, err := s.kv.Clear(s.t.Context())
			mustSucceed(s.t, err)
		}
	})
}

// TestThePositionOfFilesExpires closes the import's client just before the cluster opens, so that it cannot delete its
// position. The position must expire by itself.
func TestThePositionOfFilesExpires(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		writer, err := s.newWriter()
		mustSucceed(s.t, err)
		nodes, _ := s.pausedAt(2, isStep(flotillav1.CloseRequest_OPEN_RESTORED), func() { writer.Close() })
		_, err = importer.New(importer.Options{Nodes: nodes, Client: writer}).FromFiles(s.t.Context(), s.writeFiles(s.master.file()))
		mustSucceed(s.t, err)
		time.Sleep(70 * time.Second)
		s.wantKeys(s.master.counters)
	})
}

func TestFilesDoNotDisturbALiveImport(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		live := s.start().waitCaughtUp()
		failsWith(s.t, s.checkFiles(commandLog("SET a 1")), "an import from a server")
		failsWith(s.t, s.importFiles(commandLog("SET a 1")), "an import from a server")
		live.waitCaughtUp()
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		s.wantKeys(s.master.counters)
	})
}

// TestADryRunNamesAllAndChangesNothing checks that a dry run reports all problems at once, and writes no key.
func TestADryRunNamesAllAndChangesNothing(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		checkLive := func(im *importer.Import) error {
			_, err := im.CheckLive(s.t.Context(), s.master.server())
			return err
		}
		mustSucceed(s.t, s.checkFiles(s.master.file()))
		mustSucceed(s.t, s.runCommand(checkLive))
		s.wantKeys(nil)

		mustSucceed(s.t, s.importFiles(commandLog("SET own 1")))
		s.master.increment("", backup.ImportKey)
		failsWith(s.t, s.runCommand(checkLive), "has keys", "cannot store (2 in all)")
		file := s.master.file()
		failsWith(s.t, s.checkFiles(file[:30], file, commandLog("SWAPDB 0 1", "EVAL x 0", "INCR counter0", "MULTI")),
			"has keys", "file0: damaged", "cannot store (2 in all)", "cannot apply (2 in all)", "keys in common",
			"unfinished command")
		s.wantKeys(map[string]int{"own": 1})
	})
}
