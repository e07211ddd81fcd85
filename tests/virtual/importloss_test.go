package virtual

import (
	"context"
	"crypto/tls"
	"maps"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/importer"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// acceptingLoss returns a copy of the fixture whose commands run with --accept-loss.
func (s *importFixture) acceptingLoss() *importFixture {
	fixture := *s
	fixture.acceptLoss = true
	return &fixture
}

func (s *importFixture) checkAbandon() error { return s.checkAbandonWith("") }

// checkAbandonWith runs the check that precedes an abandon.
func (s *importFixture) checkAbandonWith(password string) error {
	source := s.master.server().WithAddr("")
	source.Password = password
	return s.runCommand(func(im *importer.Import) error { return im.CheckAbandon(s.t.Context(), source) })
}

// finishWithLoss finishes the import, and checks that finish does not claim to have all writes.
func (s *importFixture) finishWithLoss(sourceStopped bool) {
	s.t.Helper()
	mustSucceed(s.t, s.runCommand(func(im *importer.Import) error {
		err := im.Finish(s.t.Context(), s.master.server(), sourceStopped)
		if err == nil && !im.MayLackWrites() {
			s.t.Error("finish claims that the cluster has all writes")
		}
		return err
	}))
}

// fullMemory holds the INFO fields of a server that has reached its maxmemory of 16 MiB.
const fullMemory = "maxmemory:16777216 used_memory:16777216 maxmemory_policy:volatile-lru repl_backlog_size:1048576"

func TestAnImportRefusesABacklogThatDoesNotFit(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.master.overrideInfo(fullMemory + " used_memory:2000000 repl_backlog_size:16777216")
		s.start().wantEnd("will evict keys", "repl-backlog-size 1mb", "--accept-loss")
		s.wantKeys(nil)
		if s.master.fullCopies != 0 {
			s.t.Error("the refused import has made the source send a copy")
		}
		s.acceptingLoss().start().waitCaughtUp()
	})
}

// TestAnImportStopsBeforeAnEviction checks that no command deletes the last copy of an evicted key without
// --accept-loss.
func TestAnImportStopsBeforeAnEviction(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		live := s.start().waitCaughtUp()
		s.master.send("SET deleted 1", "DEL deleted")
		live.waitCaughtUp()
		s.master.evict("counter0")
		live.wantEnd("has evicted 1 of", "--accept-loss")
		s.master.withLock(func() { s.master.evicted = 0 }) // CONFIG RESETSTAT
		s.start().wantEnd("has evicted 1 of")
		s.master.withLock(func() { s.master.backlogStart = len(s.master.stream) }) // The import now needs a new full copy to continue.
		s.start().wantEnd("has evicted 1 of")
		failsWith(s.t, s.finish(false /* sourceStopped */), "has evicted 1 of", "Nothing was changed")
		failsWith(s.t, s.finish(true /* sourceStopped */), "has evicted 1 of", "Nothing was changed")
		failsWith(s.t, s.checkAbandon(), "only copy")
		_, err := s.kv.Get(s.t.Context(), "counter0")
		mustSucceed(s.t, err)

		s.acceptingLoss().start().waitCaughtUp()
		s.finishWithLoss(false /* sourceStopped */)
		s.wantKeys(s.master.counters)
	})
}

// TestACacheIsImported imports from a source that was already full and evicting keys. The import must continue after
// further evictions, but finish must not claim that the cluster has all writes.
func TestACacheIsImported(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.master.overrideInfo(fullMemory)
		s.master.evict("counter0")
		live := s.start().waitCaughtUp()
		s.master.evict("counter1")
		live.waitCaughtUp()
		s.master.overrideInfo("repl_backlog_size:16777216")
		failsWith(s.t, s.finish(false /* sourceStopped */), "has evicted 1 of", "repl-backlog-size")
		s.master.overrideInfo(fullMemory)
		s.finishWithLoss(false /* sourceStopped */)
		s.wantKeys(s.master.counters)
	})
}

// TestFinishAfterAFailover calls finish with the address of the old master, which the import still follows. The new
// master has more keys, so finish must refuse.
func TestFinishAfterAFailover(t *testing.T) {
	for name, changeOldMaster := range map[string]func(*redisMaster){
		"demoted": func(m *redisMaster) { m.overrideInfo("role:slave") },
		"dead":    func(m *redisMaster) { m.disconnect(true /* stayDown */) },
		"emptied": (*redisMaster).restartEmpty,
		"unaware": func(*redisMaster) {},
	} {
		t.Run(name, func(t *testing.T) {
			testImport(t, 1 /* nodes */, func(s *importFixture) {
				live, wantCounters := s.start().waitCaughtUp(), maps.Clone(s.master.counters)
				replica := s.master.addReplica()
				time.Sleep(2 * time.Second)
				s.master.promote()
				live.waitCaughtUp()
				replica.increment("new")
				changeOldMaster(s.master)
				failsWith(s.t, s.finish(false /* sourceStopped */), "Nothing was changed")
				failsWith(s.t, s.finish(true /* sourceStopped */), replicaAddr, "may have writes", "--accept-loss")
				s.acceptingLoss().finishWithLoss(true /* sourceStopped */)
				s.wantKeys(wantCounters)
			})
		})
	}
}

// TestFinishLooksAgainAfterItsWait promotes a replica while finish is waiting for the import. finish must notice the
// promotion.
func TestFinishLooksAgainAfterItsWait(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		replica := s.master.addReplica()
		s.start().waitCaughtUp()
		s.master.disconnect(true /* stayDown */)
		time.AfterFunc(10*time.Second, func() {
			s.master.promote()
			replica.increment("new")
		})
		failsWith(s.t, s.finish(true /* sourceStopped */), replicaAddr, "--accept-loss")
	})
}

func TestFinishChecksThatTheSourceHasStopped(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		failsWith(s.t, s.finish(true /* sourceStopped */), "none has finished")
		s.start().waitCaughtUp()
		stop := s.startLoad()
		err := s.finish(true /* sourceStopped */)
		stop()
		failsWith(s.t, err, "still takes writes")
		failsWith(s.t, s.runCommand(func(im *importer.Import) error {
			return im.Finish(s.t.Context(), s.master.server().WithAddr("typo:6379"), true /* sourceStopped */)
		}), "imports from redis:6379")
		tlsServer := s.master.server()
		tlsServer.TLS = new(tls.Config)
		failsWith(s.t, s.runCommand(func(im *importer.Import) error {
			return im.Finish(s.t.Context(), tlsServer, true /* sourceStopped */)
		}), "same scheme")
		time.AfterFunc(time.Second/2, func() { s.master.send("PING") })
		mustSucceed(s.t, s.finish(true /* sourceStopped */))
		s.wantKeys(s.master.counters)
		failsWith(s.t, s.finish(true /* sourceStopped */), "its last import has finished")
	})
}

func TestFinishMakesReplicasRefuseWrites(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		replica := s.master.addReplica()
		s.start().waitCaughtUp()
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		if replica.minReplicas != "99" {
			s.t.Error("the replica would take writes after a failover")
		}
	})
}

func TestAWrongSourceDoesNotEndAnImport(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		live, otherServer := s.start().waitCaughtUp(), s.master.addReplica()
		otherServer.overrideInfo("role:master master_replid:other")
		s.master.withLock(func() { s.master.isDown = true }) // Only the running import still reaches the source.
		failsWith(s.t, s.runCommand(func(im *importer.Import) error {
			return im.FromServer(s.t.Context(), s.master.server().WithAddr(replicaAddr))
		}), "has not got the history", "Another import is running")
		s.master.increment("later")
		live.waitCaughtUp().kill()
		s.master.disconnect(false /* stayDown */)
		typo := s.master.server().WithAddr("typo:6379")
		typo.Connect = func(ctx context.Context, network, addr string) (net.Conn, error) {
			return s.master.connect(ctx, network, strings.Replace(addr, "typo", "replica", 1))
		}
		failsWith(s.t, s.runCommand(func(im *importer.Import) error { return im.FromServer(s.t.Context(), typo) }),
			"imports from redis://redis:6379")
	})
}

// TestAnImportStoresAllThatItHasReceived empties the source while the copy and the last write exist only in the
// importer's temporary files.
func TestAnImportStoresAllThatItHasReceived(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		want := maps.Clone(s.master.counters)
		want["last"] = 1
		isLoad := func(request any) bool { _, ok := request.(*flotillav1.LoadRequest); return ok }
		nodes, _ := s.pausedAt(1, isLoad, func() {
			s.master.increment("last")
			time.Sleep(time.Second)
			s.master.restartEmpty()
			time.Sleep(time.Second)
		})
		for _, start := range []func() *liveImport{func() *liveImport { return s.startThrough(nodes) }, s.start} {
			live := start()
			live.wantEnd("only copy", "--source-stopped")
			if strings.Contains(live.err.Error(), "abandon") {
				s.t.Errorf("the advice deletes the only copy: %v", live.err)
			}
		}
		mustSucceed(s.t, s.finish(true /* sourceStopped */))
		s.wantKeys(want)
	})
}

func TestAbandonKeepsTheOnlyCopyOfAnImport(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		mustSucceed(s.t, s.checkAbandon())
		live := s.start().waitCaughtUp()
		mustSucceed(s.t, s.checkAbandon())
		s.master.withLock(func() { s.master.isDown = true }) // Only the import still reaches the source.
		mustSucceed(s.t, s.checkAbandon())
		s.master.disconnect(true /* stayDown */)
		failsWith(s.t, s.checkAbandon(), "only copy", "--accept-loss")
		live.kill()
		s.master.disconnect(false /* stayDown */)
		withPassword := func(password string) error {
			s.master.withLock(func() { s.master.needsPassword = true })
			defer s.master.withLock(func() { s.master.needsPassword = false })
			return s.checkAbandonWith(password)
		}
		mustSucceed(s.t, withPassword(masterPassword))
		failsWith(s.t, withPassword(""), "nothing was deleted", "--redis-")
		failsWith(s.t, withPassword("wrong"), "cannot find out", "--accept-loss")
		s.master.restartEmpty()
		s.master.overrideInfo("aof_enabled:1")
		s.master.increment("new")
		failsWith(s.t, s.checkAbandon(), "only copy")
		failsWith(s.t, withPassword(masterPassword), "only copy")
		s.start().wantEnd("only copy")
		failsWith(s.t, withPassword(""), "only copy")
	})
}

// TestARestartedSourceDoesNotCountAsACopy delays the import's check for evictions until the source has lost its data.
// The source must then not count as a copy.
func TestARestartedSourceDoesNotCountAsACopy(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		nodes, _ := s.pausedAt(1, isClear, func() {
			s.master.send("DEL counter0")
			time.Sleep(time.Second)
			s.master.restartEmpty()
			s.master.increment("new")
		})
		s.startThrough(nodes).wantEnd("only copy")
		failsWith(s.t, s.checkAbandon(), "only copy")
	})
}

// forceSecondCopy leaves the cluster with a complete copy from which the master cannot resume its stream.
func (s *importFixture) forceSecondCopy() {
	s.start().waitCaughtUp().kill()
	s.master.increment("missed")
	s.master.withLock(func() { s.master.backlogStart = len(s.master.stream) })
}

// wantTempFiles returns the files in the temporary directory, and checks their number.
func (s *importFixture) wantTempFiles(want int) []string {
	s.t.Helper()
	paths, err := filepath.Glob(filepath.Join(s.tempDir, "*"))
	if err != nil || len(paths) != want {
		s.t.Fatalf("the import has left %v, want %d files: %v", paths, want, err)
	}
	return paths
}

// TestASecondCopyOutlivesTheImportAndTheSource interrupts an import while it loads a second full copy, and then empties
// the source. The temporary file with that copy must remain, so that its keys can still be imported.
func TestASecondCopyOutlivesTheImportAndTheSource(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		for range 2 {
			s.forceSecondCopy()
			s.wantTempFiles(0)
			ctx, cancel := context.WithCancel(s.t.Context())
			nodes, _ := s.pausedAt(1, hasRecords, cancel)
			err := s.runCommandThrough(nodes, func(im *importer.Import) error { return im.FromServer(ctx, s.master.server()) })
			failsWith(s.t, err, "interrupted")
		}
		want := maps.Clone(s.master.counters)
		s.master.restartEmpty()
		s.start().waitCaughtUp().kill() // A supervisor starts the import again, which copies the empty source.
		mustSucceed(s.t, s.abandon())
		_, err := s.importThrough(s.t.Context(), backupNodes{s.c}, importer.Files{Paths: s.wantTempFiles(1)})
		mustSucceed(s.t, err)
		s.wantKeys(want)
	})
}

// TestASecondCopyDoesNotHideEvictions evicts all keys after the import has requested a second full copy, and before
// the source makes that copy.
func TestASecondCopyDoesNotHideEvictions(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.forceSecondCopy()
		s.master.withLock(func() {
			s.master.corrupt = func([]byte) []byte {
				s.master.evicted = 21
				return append([]byte("$18\r\n"), newRedisMaster().file()...)
			}
		})
		s.start().wantEnd("has evicted 21 of")
		_, err := s.kv.Get(s.t.Context(), "counter0")
		mustSucceed(s.t, err)
		s.wantTempFiles(0)
	})
}

// TestALaggingReplicaIsPromoted lets the cluster and a new master diverge. Either side can be kept, but only with
// --accept-loss.
func TestALaggingReplicaIsPromoted(t *testing.T) {
	const keepAdvice = "import finish redis://redis:6379 --source-stopped --accept-loss"
	t.Run("keep the cluster", func(t *testing.T) {
		testImport(t, 1 /* nodes */, func(s *importFixture) {
			replica := s.master.addReplica()
			live := s.start().waitCaughtUp()
			s.master.increment("paid")
			s.master.send("PING")
			live.waitCaughtUp()
			s.master.disconnect(true /* stayDown */)
			s.master.promote()
			replica.increment("new")
			failsWith(s.t, s.checkAbandon(), "only copy", keepAdvice)
			failsWith(s.t, s.finish(true /* sourceStopped */), "lacks writes that the cluster has", keepAdvice)
			failsWith(s.t, s.runCommand(func(im *importer.Import) error {
				ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
				defer cancel()
				return im.FromServer(ctx, s.master.server().WithAddr(replicaAddr))
			}), "(39 bytes", "(52 bytes", keepAdvice)
			s.acceptingLoss().finishWithLoss(true /* sourceStopped */)
			s.wantKeys(s.master.counters)
		})
	})
	t.Run("keep the new master", func(t *testing.T) {
		testImport(t, 1 /* nodes */, func(s *importFixture) {
			live := s.start().waitCaughtUp()
			sharedBytes := len(s.master.stream)
			s.master.send("SET paid 1")
			live.waitCaughtUp()
			s.master.failOver(len(s.master.stream) - sharedBytes)
			live.wantEnd("lacks writes that the cluster has", keepAdvice)
			failsWith(s.t, s.finish(false /* sourceStopped */), keepAdvice)
			s.acceptingLoss().start().waitCaughtUp()
			s.finishWithLoss(false /* sourceStopped */)
			s.wantKeys(s.master.counters)
		})
	})
}

// TestAbandonKnowsWhatFinishHasSeen lets a failed finish see that the source has lost its data. An abandon must then be
// refused, even if it cannot log in to the source itself.
func TestAbandonKnowsWhatFinishHasSeen(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		s.master.restartEmpty()
		failsWith(s.t, s.finish(false /* sourceStopped */), "finish redis://redis:6379 --source-stopped")
		s.master.withLock(func() { s.master.needsPassword = true })
		failsWith(s.t, s.checkAbandon(), "nothing was deleted", "only copy")
	})
}

func TestFinishSavesTheRefusalOrIsUndone(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		wantSource := func(running, saved string) {
			s.t.Helper()
			s.master.withLock(func() {
				if s.master.minReplicas != running || s.master.savedMinReplicas != saved {
					s.t.Errorf("the source has min-replicas-to-write %q, and has saved %q; want %q and %q",
						s.master.minReplicas, s.master.savedMinReplicas, running, saved)
				}
			})
		}
		s.master.overrideInfo("config_file:/etc/redis.conf")
		s.master.withLock(func() { s.master.isConfigReadOnly = true })
		s.start().waitCaughtUp()
		failsWith(s.t, s.finish(false /* sourceStopped */), "Permission denied", "--no-rewrite-config", "has its earlier settings")
		wantSource("0", "")
		if _, err := s.kv.Put(s.t.Context(), "early", nil); err == nil {
			s.t.Error("the cluster is open")
		}

		// This attempt fails after it has saved its settings.
		s.master.withLock(func() {
			s.master.isConfigReadOnly = false
			s.master.onSet = func() { s.master.minReplicas, s.master.onSet = "98", nil }
		})
		failsWith(s.t, s.finish(false /* sourceStopped */), "has its earlier settings")
		wantSource("0", "0")

		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		wantSource("99", "99")
	})
}

func TestFinishRewritesOnlyWhatItShould(t *testing.T) {
	for name, c := range map[string]struct {
		rewrite         importer.Rewrite
		info, wantSaved string
	}{
		"no file":   {},
		"rehearsal": {rewrite: importer.RewriteNever, info: "config_file:/etc/redis.conf"},
		"demanded":  {rewrite: importer.RewriteAlways, wantSaved: "99"},
	} {
		t.Run(name, func(t *testing.T) {
			testImport(t, 1 /* nodes */, func(s *importFixture) {
				s.rewrite = c.rewrite
				s.master.overrideInfo(c.info)
				s.start().waitCaughtUp()
				mustSucceed(s.t, s.finish(false /* sourceStopped */))
				if s.master.savedMinReplicas != c.wantSaved {
					s.t.Errorf("the source has saved %q, want %q", s.master.savedMinReplicas, c.wantSaved)
				}
			})
		})
	}
}

func TestFinishRefusesTheSourceOfAnotherCluster(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		// No cluster has this token, so the test does not depend on the ID of its own.
		s.master.withLock(func() { s.master.minReplicas, s.master.maxLag = "99", "2000000000" })
		failsWith(s.t, s.finish(false /* sourceStopped */), "for another cluster", "--accept-loss", "Nothing was changed")
		s.acceptingLoss().finishWithLoss(false /* sourceStopped */)

		// The settings of this cluster's own finish are no obstacle.
		_, err := s.kv.Clear(s.t.Context())
		mustSucceed(s.t, err)
		s.start().waitCaughtUp().kill()
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		for range 2 {
			failsWith(s.t, importer.Abandon(s.t.Context(), backupNodes{s.c}), "has already finished")
		}
		s.wantKeys(s.master.counters)
	})
}

func TestTheAdviceAfterAnEvictionKeepsTheKeys(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		const keepAdvice = "import finish redis://redis:6379 --source-stopped --accept-loss"
		live, want := s.start().waitCaughtUp(), maps.Clone(s.master.counters)
		s.master.evict("counter0")
		live.wantEnd(keepAdvice)
		failsWith(s.t, s.checkAbandon(), keepAdvice)
		failsWith(s.t, s.finish(false /* sourceStopped */), keepAdvice)
		failsWith(s.t, s.acceptingLoss().finish(false /* sourceStopped */), keepAdvice)
		began := time.Now()
		s.acceptingLoss().finishWithLoss(true /* sourceStopped */)
		if took := time.Since(began); took > 5*time.Second {
			s.t.Errorf("finish has waited %v for an import that has ended", took)
		}
		s.wantKeys(want)
	})
}

func TestASourceThatHangsIsNotLost(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		hanging := s.master.server()
		hanging.Connect = func(context.Context, string, string) (net.Conn, error) {
			conn, _ := net.Pipe()
			return conn, nil
		}
		finish := func(im *importer.Import) error { return im.Finish(s.t.Context(), hanging, true /* sourceStopped */) }
		failsWith(s.t, s.runCommand(finish), "may still run", "--accept-loss")
		mustSucceed(s.t, s.acceptingLoss().runCommand(finish))
	})
}

// TestANewMasterWaitsForTheOldImport starts an import from a new master while only the old importer has the dead
// master's last write.
func TestANewMasterWaitsForTheOldImport(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
		var oldImport sync.WaitGroup
		defer oldImport.Wait()
		defer cancel()
		importFrom := func(source remote.Server) error {
			return s.runCommand(func(im *importer.Import) error { return im.FromServer(ctx, source) })
		}
		var shouldStall atomic.Bool
		slowSource := s.master.server()
		slowSource.Connect = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if shouldStall.Swap(false) {
				time.Sleep(10 * time.Second)
			}
			return s.master.connect(ctx, network, addr)
		}
		s.master.addReplica()
		oldImport.Go(func() { _ = importFrom(slowSource) })
		time.Sleep(5 * time.Second)
		shouldStall.Store(true)
		s.master.send("DEL missing") // Before it applies a deletion, the import connects to ask for evictions.
		s.master.increment("paid")
		time.Sleep(time.Second)
		s.master.disconnect(true /* stayDown */)
		s.master.promote()
		promoted := s.master.server().WithAddr(replicaAddr)
		failsWith(s.t, importFrom(promoted), "still applies", "--accept-loss")
		failsWith(s.t, importFrom(promoted), "lacks writes that the cluster has")
		mustSucceed(s.t, s.finish(true /* sourceStopped */))
		s.wantKeys(s.master.counters)
	})
}

func TestANewMasterTakesOverFromAnIdleImport(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		newMasterFixture := *s
		newMasterFixture.master = s.master.addReplica()
		defer newMasterFixture.master.disconnect(true /* stayDown */)
		oldImport := s.start().waitCaughtUp()
		s.master.disconnect(true /* stayDown */)
		s.master.promote()
		newMasterFixture.master.increment("new")
		live := newMasterFixture.start()
		oldImport.wantEnd("taken over")
		live.waitCaughtUp()
		mustSucceed(s.t, newMasterFixture.finish(false /* sourceStopped */))
		newMasterFixture.wantKeys(newMasterFixture.master.counters)
	})
}
