package virtual

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/importer"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// pausedNodes calls beforeRequest ahead of each request that closes, opens or loads a group. The request waits until
// that call returns.
type pausedNodes struct {
	backupNodes
	grpc.ClientConnInterface
	beforeRequest func(request any)
}

func (n pausedNodes) Conn(addr string) (_ grpc.ClientConnInterface, err error) {
	n.ClientConnInterface, err = n.backupNodes.Conn(addr)
	return n, err
}

func (n pausedNodes) Invoke(ctx context.Context, method string, in, out any, options ...grpc.CallOption) error {
	n.beforeRequest(in)
	return n.ClientConnInterface.Invoke(ctx, method, in, out, options...)
}

// pausedAt returns a cluster that counts the requests for which the function matches returns true, and runs action
// just before the nth of them. The returned function reports whether that request has been reached.
func (s *importFixture) pausedAt(n int, matches func(any) bool, action func()) (_ backup.Cluster, reached func() bool) {
	var matchCount atomic.Int64
	beforeRequest := func(request any) {
		if matches(request) && matchCount.Add(1) == int64(n) {
			action()
		}
	}
	return pausedNodes{backupNodes: backupNodes{s.c}, beforeRequest: beforeRequest}, func() bool { return matchCount.Load() >= int64(n) }
}

func anyRequest(any) bool { return true }

func isStep(step flotillav1.CloseRequest_Step) func(any) bool {
	return func(request any) bool {
		q, ok := request.(*flotillav1.CloseRequest)
		return ok && q.GetStep() == step
	}
}

func isClear(request any) bool {
	q, _ := request.(*flotillav1.LoadRequest)
	return q.GetClear()
}

// abandonOneShard starts to abandon the import, and is interrupted after one shard.
func (s *importFixture) abandonOneShard() error {
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	nodes, _ := s.pausedAt(2, isClear, cancel)
	return backup.Abandon(ctx, importer.Name, nodes)
}

func (s *importFixture) finishThrough(ctx context.Context, nodes backup.Cluster) error {
	return s.runCommandThrough(nodes, func(im *importer.Import) error { return im.Finish(ctx, s.master.server(), false /* sourceStopped */) })
}

// checkOutcome checks the state after a finish that returned finishErr. After a success, the cluster must have all
// keys and the source must refuse writes (min-replicas-to-write is 99). After a failure, the source must accept
// writes. checkOutcome then resets the cluster and the source for another import.
func (s *importFixture) checkOutcome(finishErr error) {
	s.t.Helper()
	minReplicas := ""
	s.master.withLock(func() { minReplicas, s.master.minReplicas = s.master.minReplicas, "0" })
	if (finishErr == nil) != (minReplicas == "99") {
		s.t.Fatalf("finish returned %v, and the source has min-replicas-to-write %s; want 99 only after a success", finishErr, minReplicas)
	}
	if finishErr != nil {
		mustSucceed(s.t, s.abandon())
		s.wantKeys(nil)
		return
	}
	s.wantKeys(s.master.counters)
	_, err := s.kv.Clear(s.t.Context())
	mustSucceed(s.t, err)
}

// TestAnAbandonDuringFinish runs an abandon before each request of finish in turn. Exactly one of the two must
// succeed.
func TestAnAbandonDuringFinish(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		for _, abandon := range []func() error{s.abandon, s.abandonOneShard} {
			for n, reached := 1, true; reached; n++ {
				s.start().waitCaughtUp().kill()
				abandonErr := errors.New("it has not run")
				nodes, hasReached := s.pausedAt(n, anyRequest, func() { abandonErr = abandon() })
				finishErr := s.finishThrough(s.t.Context(), nodes)
				reached = hasReached()
				abandonTookEffect := abandonErr == nil || strings.Contains(abandonErr.Error(), "may have lost keys")
				if abandonTookEffect == (finishErr == nil) {
					s.t.Fatalf("before request %d: abandon returned %v, and finish returned %v; want exactly one to take effect", n, abandonErr, finishErr)
				}
				s.checkOutcome(finishErr)
			}
		}
	})
}

// TestAFinishDuringAnAbandon runs a finish just before an abandon deletes its first keys. The finish marks the groups
// as about to open, and is then interrupted. The abandon must delete nothing.
func TestAFinishDuringAnAbandon(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		nodes, _ := s.pausedAt(1, isClear, func() {
			ctx, cancel := context.WithCancel(s.t.Context())
			defer cancel()
			nodes, _ := s.pausedAt(2, isStep(flotillav1.CloseRequest_OPEN_SOON), cancel)
			failsWith(s.t, s.finishThrough(ctx, nodes), "run the command again")
		})
		failsWith(s.t, backup.Abandon(s.t.Context(), importer.Name, nodes), "nothing was deleted")
		s.checkOutcome(s.finish(false /* sourceStopped */))
	})
}

// TestALateAbandonLeavesTheNextImportAlone delays an abandon that has deleted all keys, so that it tries to open the
// groups only after a new import has made its copy.
func TestALateAbandonLeavesTheNextImportAlone(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		var once sync.Once
		copied, isOpening := make(chan struct{}), isStep(flotillav1.CloseRequest_OPEN_CLEARED)
		ctx, cancel := context.WithCancel(s.t.Context())
		defer cancel()
		opening, ended := make(chan struct{}), make(chan error)
		go func() {
			ended <- backup.Abandon(ctx, importer.Name, pausedNodes{backupNodes: backupNodes{s.c}, beforeRequest: func(q any) {
				select {
				case <-copied:
					cancel() // otherwise the abandon would start over
				default:
					if isOpening(q) {
						once.Do(func() { close(opening) })
						<-copied
					}
				}
			}})
		}()
		<-opening
		s.start().waitCaughtUp().kill()
		close(copied)
		failsWith(s.t, <-ended, "cancel")
		mustSucceed(s.t, s.finish(false /* sourceStopped */))
		s.wantKeys(s.master.counters)
	})
}

// TestAnAbandonDuringTheCopy runs an abandon before each request of the initial copy in turn. The import must end, and
// no key may remain.
func TestAnAbandonDuringTheCopy(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		isLoad := func(request any) bool { _, ok := request.(*flotillav1.LoadRequest); return ok }
		for n := 1; ; n++ {
			abandoned := make(chan error, 1)
			nodes, reached := s.pausedAt(n, isLoad, func() { abandoned <- s.abandon() })
			live := s.startThrough(nodes)
			time.Sleep(2 * time.Second)
			if !reached() {
				return
			}
			mustSucceed(s.t, <-abandoned)
			live.wantEnd("abandoned")
			s.wantKeys(nil)
		}
	})
}

// TestAFileImportIsRunAgain reruns a file import that was interrupted while it opened the cluster.
func TestAFileImportIsRunAgain(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		interrupt := func(n int, step flotillav1.CloseRequest_Step) {
			_, err := s.kv.Clear(s.t.Context())
			mustSucceed(s.t, err)
			s.interruptImport(n, isStep(step), s.master.file())
		}
		for _, step := range []flotillav1.CloseRequest_Step{
			flotillav1.CloseRequest_OPEN_SOON, flotillav1.CloseRequest_OPEN_RESTORED,
		} {
			for n := 1; n <= 2; n++ {
				interrupt(n, step)
				counts, err := s.importThrough(s.t.Context(), backupNodes{s.c}, s.writeFiles(s.master.file()))
				if err != nil || !counts.WasAlreadyStored {
					s.t.Fatalf("after an interruption at %v, the rerun returned %+v (error %v), want it to complete the earlier import", step, counts, err)
				}
				s.wantKeys(s.master.counters)
			}
		}
		interrupt(1, flotillav1.CloseRequest_OPEN_SOON)
		err := s.importFiles(newRedisMaster().file())
		failsWith(s.t, err, "keys of another run")
	})
}

// TestAFailedFinishWithoutTheCluster checks that a finish that cannot reach the cluster lets the source accept writes
// again, unless another finish has changed the source's settings since.
func TestAFailedFinishWithoutTheCluster(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		for _, c := range []struct{ maxLag, wantMessage, wantMinReplicas string }{
			{wantMessage: "has its earlier settings", wantMinReplicas: "0"},
			// A new min-replicas-max-lag shows that another finish has changed the settings.
			{maxLag: "1000000007", wantMessage: "left as it is", wantMinReplicas: "99"},
		} {
			s.master.withLock(func() { s.master.onSet = func() { s.master.propagate("PING") } })
			s.start().waitCaughtUp().kill()
			ctx, cancel := context.WithCancel(s.t.Context())
			finishErr := make(chan error)
			go func() { finishErr <- s.finishThrough(ctx, backupNodes{s.c}) }()
			time.Sleep(2 * time.Second)
			s.c.Kill(0)
			if c.maxLag != "" {
				s.master.withLock(func() { s.master.maxLag = c.maxLag })
			}
			cancel()
			failsWith(s.t, <-finishErr, c.wantMessage)
			if s.master.minReplicas != c.wantMinReplicas {
				s.t.Errorf("the source has min-replicas-to-write %s, want %s", s.master.minReplicas, c.wantMinReplicas)
			}
			s.c.Start(0)
			s.c.WaitReady(0)
		}
	})
}

// TestFinishNoticesThatTheSourceTakesWrites checks that finish fails if the source accepts writes again, both before
// and after the position is sealed.
func TestFinishNoticesThatTheSourceTakesWrites(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		s.master.withLock(func() { s.master.onSet = func() { s.master.minReplicas, s.master.onSet = "0", nil } })
		failsWith(s.t, s.finish(false /* sourceStopped */), "another command has changed min-replicas-to-write")
		nodes, _ := s.pausedAt(1, isStep(flotillav1.CloseRequest_OPEN_RESTORED), func() {
			s.master.withLock(func() { s.master.minReplicas = "0" })
		})
		failsWith(s.t, s.finishThrough(s.t.Context(), nodes), "the cluster is open", "takes writes")
	})
}

// TestFinishWaitsForAnImporterThatReports checks that finish does not succeed while an importer keeps reporting that
// it is busy, however long its transaction takes. An importer with nothing left to apply lets finish succeed.
func TestFinishWaitsForAnImporterThatReports(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		writer, err := s.newWriter()
		mustSucceed(s.t, err)
		defer writer.Close()
		item, err := writer.Get(s.t.Context(), backup.ImportKey)
		mustSucceed(s.t, err)
		_, err = writer.Put(s.t.Context(), backup.ImportKey, append([]byte(`{"more":true,`), item.Value[1:]...))
		mustSucceed(s.t, err)
		target, err := backup.FindImport(s.t.Context(), backupNodes{s.c}, importer.Name)
		mustSucceed(s.t, err)
		ctx, cancel := context.WithCancel(s.t.Context())
		var reporting sync.WaitGroup
		reporting.Go(func() {
			for tick.Sleep(ctx, 5*time.Second) == nil && target.HoldClock(ctx, 0 /* clockLimit */, 0 /* lag */) == nil {
			}
		})
		s.master.disconnect(true /* stayDown */)
		err = s.finish(true /* sourceStopped */)
		cancel()
		reporting.Wait()
		failsWith(s.t, err, "still applies commands")

		s.master.disconnect(false /* stayDown */)
		live := s.start().waitCaughtUp()
		s.master.disconnect(true /* stayDown */)
		mustSucceed(s.t, s.finish(true /* sourceStopped */))
		live.wantEnd()
	})
}

// TestAnImportThatOnlyOpensSaysSo interrupts a finish after it has deleted the position, and starts an import from
// another server. That import only opens the cluster, and must warn that it imported nothing.
func TestAnImportThatOnlyOpensSaysSo(t *testing.T) {
	testImport(t, 1 /* nodes */, func(s *importFixture) {
		s.start().waitCaughtUp().kill()
		ctx, cancel := context.WithCancel(s.t.Context())
		defer cancel()
		nodes, _ := s.pausedAt(1, isStep(flotillav1.CloseRequest_OPEN_RESTORED), cancel)
		failsWith(s.t, s.finishThrough(ctx, nodes), "run the command again")
		other, notes := *s, ""
		other.onNote = func(text string) { notes += text }
		other.master = newRedisMaster()
		other.master.overrideInfo("master_replid:other")
		other.master.increment("other")
		other.start().wantEnd()
		if !strings.Contains(notes, "imported nothing from "+masterAddr) {
			s.t.Errorf("the import says %q, want a warning that it has imported nothing", notes)
		}
		s.wantKeys(s.master.counters)
	})
}
