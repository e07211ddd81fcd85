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
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/importer"
)

// pausedNodes calls before with each request to close, open or load a group. The request waits for it.
type pausedNodes struct {
	backupNodes
	grpc.ClientConnInterface
	before func(request any)
}

func (n pausedNodes) Conn(addr string) (_ grpc.ClientConnInterface, err error) {
	n.ClientConnInterface, err = n.backupNodes.Conn(addr)
	return n, err
}

func (n pausedNodes) Invoke(ctx context.Context, method string, in, out any, options ...grpc.CallOption) error {
	n.before(in)
	return n.ClientConnInterface.Invoke(ctx, method, in, out, options...)
}

// pausedAt returns nodes that call do before the nth request that counts. reached says whether they have.
func (s *importing) pausedAt(n int, counts func(any) bool, do func()) (_ backup.Cluster, reached func() bool) {
	var seen atomic.Int64
	before := func(request any) {
		if counts(request) && seen.Add(1) == int64(n) {
			do()
		}
	}
	return pausedNodes{backupNodes: backupNodes{s.c}, before: before}, func() bool { return seen.Load() >= int64(n) }
}

func anyRequest(any) bool { return true }

func isStep(step flotillav1.CloseRequest_Step) func(any) bool {
	return func(request any) bool {
		q, is := request.(*flotillav1.CloseRequest)
		return is && q.GetStep() == step
	}
}

func isClear(request any) bool {
	q, _ := request.(*flotillav1.LoadRequest)
	return q.GetClear()
}

// abandonOneShard begins to abandon the import, and breaks off.
func (s *importing) abandonOneShard() error {
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	nodes, _ := s.pausedAt(2, isClear, cancel)
	return backup.Abandon(ctx, importer.Name, nodes)
}

func (s *importing) finishThrough(ctx context.Context, nodes backup.Cluster) error {
	return s.commandThrough(nodes, func(im *importer.Import) error { return im.Finish(ctx, s.master.server(), false) })
}

// outcome checks that the cluster has all keys and the source refuses writes if finish has succeeded, and otherwise
// that the source takes writes. Then it prepares both for another import.
func (s *importing) outcome(finished error) {
	s.t.Helper()
	setting := ""
	s.master.with(func() { setting, s.master.setting = s.master.setting, "0" })
	if (finished == nil) != (setting == "99") {
		s.t.Fatalf("finish returns %v, and the source needs %s replicas", finished, setting)
	}
	if finished != nil {
		succeeds(s.t, s.abandon())
		s.has(nil)
		return
	}
	s.has(s.master.counters)
	_, err := s.keys.Clear(s.t.Context())
	succeeds(s.t, err)
}

// TestAnAbandonDuringFinish comes before each of its requests in turn. Exactly one of the two succeeds.
func TestAnAbandonDuringFinish(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		for _, abandon := range []func() error{s.abandon, s.abandonOneShard} {
			for n, reached := 1, true; reached; n++ {
				s.start().inStep().kill()
				abandoned := errors.New("it has not run")
				nodes, hasReached := s.pausedAt(n, anyRequest, func() { abandoned = abandon() })
				finished := s.finishThrough(s.t.Context(), nodes)
				reached = hasReached()
				hit := abandoned == nil || strings.Contains(abandoned.Error(), "may have lost keys")
				if hit == (finished == nil) {
					s.t.Fatalf("before request %d: abandon returns %v, and finish %v", n, abandoned, finished)
				}
				s.outcome(finished)
			}
		}
	})
}

// TestAFinishDuringAnAbandon marks the groups, and breaks off, just before the first keys would be deleted.
func TestAFinishDuringAnAbandon(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		nodes, _ := s.pausedAt(1, isClear, func() {
			ctx, cancel := context.WithCancel(s.t.Context())
			defer cancel()
			nodes, _ := s.pausedAt(2, isStep(flotillav1.CloseRequest_OPEN_SOON), cancel)
			failsWith(s.t, s.finishThrough(ctx, nodes), "run the command again")
		})
		failsWith(s.t, backup.Abandon(s.t.Context(), importer.Name, nodes), "nothing was deleted")
		s.outcome(s.finish(false))
	})
}

// TestALateAbandonLeavesTheNextImportAlone: it has deleted all keys, and opens the groups only after a new copy.
func TestALateAbandonLeavesTheNextImportAlone(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		var late sync.Once
		copied, isOpening := make(chan struct{}), isStep(flotillav1.CloseRequest_OPEN_CLEARED)
		ctx, cancel := context.WithCancel(s.t.Context())
		defer cancel()
		opening, ended := make(chan struct{}), make(chan error)
		go func() {
			ended <- backup.Abandon(ctx, importer.Name, pausedNodes{backupNodes: backupNodes{s.c}, before: func(q any) {
				select {
				case <-copied:
					cancel() // it would begin again
				default:
					if isOpening(q) {
						late.Do(func() { close(opening) })
						<-copied
					}
				}
			}})
		}()
		<-opening
		s.start().inStep().kill()
		close(copied)
		failsWith(s.t, <-ended, "cancel")
		succeeds(s.t, s.finish(false))
		s.has(s.master.counters)
	})
}

// TestAnAbandonDuringTheCopy comes before each request that writes it. The import ends, and no key stays.
func TestAnAbandonDuringTheCopy(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		isLoad := func(request any) bool { _, is := request.(*flotillav1.LoadRequest); return is }
		for n := 1; ; n++ {
			abandoned := make(chan error, 1)
			nodes, reached := s.pausedAt(n, isLoad, func() { abandoned <- s.abandon() })
			live := s.startThrough(nodes)
			if time.Sleep(2 * time.Second); !reached() {
				return
			}
			succeeds(s.t, <-abandoned)
			live.ends("abandoned")
			s.has(nil)
		}
	})
}

// TestAFileImportIsRunAgain after it has broken off while it opened the cluster.
func TestAFileImportIsRunAgain(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		breakOff := func(n int, step flotillav1.CloseRequest_Step) {
			_, err := s.keys.Clear(s.t.Context())
			succeeds(s.t, err)
			s.interruptImport(n, isStep(step), s.master.file())
		}
		for _, step := range []flotillav1.CloseRequest_Step{
			flotillav1.CloseRequest_OPEN_SOON, flotillav1.CloseRequest_OPEN_RESTORED,
		} {
			for n := 1; n <= 2; n++ {
				breakOff(n, step)
				n, err := s.importThrough(s.t.Context(), backupNodes{s.c}, s.files(s.master.file()))
				if err != nil || !n.Earlier {
					s.t.Fatalf("after %v: %+v, %v", step, n, err)
				}
				s.has(s.master.counters)
			}
		}
		breakOff(1, flotillav1.CloseRequest_OPEN_SOON)
		err := s.importFiles(newRedisMaster().file())
		failsWith(s.t, err, "keys of another run")
	})
}

// TestAFailedFinishWithoutTheCluster lets the source take writes again, unless another finish has taken over there.
func TestAFailedFinishWithoutTheCluster(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		for _, c := range []struct{ lag, says, setting string }{
			{"", "has its earlier settings", "0"},
			{"1000000007", "left as it is", "99"},
		} {
			s.master.with(func() { s.master.onSet = func() { s.master.propagate("PING") } })
			s.start().inStep().kill()
			ctx, cancel := context.WithCancel(s.t.Context())
			finished := make(chan error)
			go func() { finished <- s.finishThrough(ctx, backupNodes{s.c}) }()
			time.Sleep(2 * time.Second)
			s.c.Kill(0)
			if c.lag != "" {
				s.master.with(func() { s.master.lag = c.lag })
			}
			cancel()
			if failsWith(s.t, <-finished, c.says); s.master.setting != c.setting {
				s.t.Errorf("the source needs %s replicas, want %s", s.master.setting, c.setting)
			}
			s.c.Start(0)
			s.c.WaitReady(0)
		}
	})
}

// TestFinishNoticesThatTheSourceTakesWrites again, before the seal or after it.
func TestFinishNoticesThatTheSourceTakesWrites(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		s.master.with(func() { s.master.onSet = func() { s.master.setting, s.master.onSet = "0", nil } })
		failsWith(s.t, s.finish(false), "another command has changed min-replicas-to-write")
		nodes, _ := s.pausedAt(1, isStep(flotillav1.CloseRequest_OPEN_RESTORED), func() {
			s.master.with(func() { s.master.setting = "0" })
		})
		failsWith(s.t, s.finishThrough(s.t.Context(), nodes), "the cluster is open", "takes writes")
	})
}

// TestFinishWaitsForAnImporterThatReports, however long its transaction takes. One that has nothing left says so.
func TestFinishWaitsForAnImporterThatReports(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		keys, err := s.writer()
		succeeds(s.t, err)
		defer keys.Close()
		item, err := keys.Get(s.t.Context(), backup.ImportKey)
		succeeds(s.t, err)
		_, err = keys.Put(s.t.Context(), backup.ImportKey, append([]byte(`{"more":true,`), item.Value[1:]...))
		succeeds(s.t, err)
		target, err := backup.FindImport(s.t.Context(), backupNodes{s.c}, importer.Name)
		succeeds(s.t, err)
		ctx, cancel := context.WithCancel(s.t.Context())
		var reporting sync.WaitGroup
		reporting.Go(func() {
			for tick.Sleep(ctx, 5*time.Second) == nil && target.Hold(ctx, 0, 0) == nil {
			}
		})
		s.master.cut(true)
		err = s.finish(true)
		cancel()
		reporting.Wait()
		failsWith(s.t, err, "still applies commands")

		s.master.cut(false)
		live := s.start().inStep()
		s.master.cut(true)
		succeeds(s.t, s.finish(true))
		live.ends()
	})
}

// TestAnImportThatOnlyOpensSaysSo names another server after a finish has deleted the positions and was interrupted.
func TestAnImportThatOnlyOpensSaysSo(t *testing.T) {
	testImport(t, 1, func(s *importing) {
		s.start().inStep().kill()
		ctx, cancel := context.WithCancel(s.t.Context())
		defer cancel()
		nodes, _ := s.pausedAt(1, isStep(flotillav1.CloseRequest_OPEN_RESTORED), cancel)
		failsWith(s.t, s.finishThrough(ctx, nodes), "run the command again")
		other, notes := *s, ""
		other.onNote = func(text string) { notes += text }
		other.master = newRedisMaster()
		other.master.report("master_replid:other")
		other.master.increment("other")
		other.start().ends()
		if !strings.Contains(notes, "imported nothing from "+masterAddr) {
			s.t.Errorf("the import says %q, want a warning that it has imported nothing", notes)
		}
		s.has(s.master.counters)
	})
}
