package repository

import (
	"context"
	"errors"
	"iter"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestOneBackupAtATime(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMemory()
		first, second := openMemory(t, m, testKey), openMemory(t, m, testKey)
		unlock := mustLock(t, first)
		for range 2 {
			_, err := second.Lock(t.Context())
			if !errors.Is(err, ErrInUse) || !strings.Contains(err.Error(), "process ") || !strings.Contains(err.Error(), "ends in 3m0s") {
				t.Errorf("error %v, want one that says who has the lock, and for how long", err)
			}
		}
		if _, err := second.Sweep(t.Context()); !errors.Is(err, ErrInUse) {
			t.Errorf("a sweep during a backup returned %v, want ErrInUse", err)
		}
		unlockArchive, err := second.LockAs(t.Context(), "archive", nil)
		if err != nil {
			t.Fatal("an archive beside a backup:", err)
		}
		unlockArchive()
		unlock()
		unlock = mustLock(t, second)
		unlock()
		if leftovers := m.paths(); len(leftovers) != 1 {
			t.Errorf("locks were left: %q", leftovers)
		}
	})
}

func TestTheLockOfAKilledProcessEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMemory()
		killed, next := openMemory(t, m, nil), openMemory(t, m, nil)
		mustLock(t, killed)
		// Stop refreshing the lock, as if the process had been killed.
		killed.locks[backupPurpose].stopRefreshing()
		m.advance(backupLockLifetime - time.Second)
		if _, err := next.Lock(t.Context()); !errors.Is(err, ErrInUse) {
			t.Errorf("Lock returned %v before the old lock had expired, want ErrInUse", err)
		}
		m.advance(2 * time.Second)
		mustLock(t, next)
	})
}

func TestALockIsRefreshed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMemory()
		r := openMemory(t, m, nil)
		mustLock(t, r)
		for range 100 {
			m.advance(backupLockLifetime / refreshesPerLifetime)
			time.Sleep(backupLockLifetime / refreshesPerLifetime)
			synctest.Wait()
		}
		if _, err := openMemory(t, m, nil).Lock(t.Context()); !errors.Is(err, ErrInUse) {
			t.Errorf("Lock returned %v although the holder refreshes its lock, want ErrInUse", err)
		}
		save(t, r, "one", write(t, r, sampleData(1, 10)))
	})
}

// TestALostLock checks that a process that could not refresh its lock saves no record, because a sweep may
// have removed its pieces.
func TestALostLock(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMemory()
		r := openMemory(t, m, nil)
		mustLock(t, r)
		s := write(t, r, sampleData(1, 10))
		m.mu.Lock()
		m.fail = func(path string) error {
			if strings.HasPrefix(path, locksFolder) {
				return errors.New("unreachable")
			}
			return nil
		}
		m.mu.Unlock()
		time.Sleep(backupLockLifetime)
		if err := r.Save(t.Context(), "one", s); !errors.Is(err, ErrInUse) {
			t.Errorf("saved a record without the lock: %v", err)
		}
		w := r.NewStream(t.Context())
		_, _ = w.Write([]byte("x"))
		if _, err := w.Close(); !errors.Is(err, ErrInUse) {
			t.Errorf("stored a stream without the lock: %v", err)
		}
	})
}

// TestTwoThatBeginAtOnce checks that exactly one of two simultaneous callers gets the lock, although each sees
// the other's lock file at first.
func TestTwoThatBeginAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMemory()
		results := make(chan error)
		var running sync.WaitGroup
		defer running.Wait()
		for range 2 {
			running.Go(func() {
				unlock, err := openMemory(t, m, nil).Lock(t.Context())
				results <- err
				if err == nil {
					time.Sleep(time.Minute)
					unlock()
				}
			})
		}
		first, second := <-results, <-results
		if first != nil {
			first, second = second, first
		}
		if first != nil || !errors.Is(second, ErrInUse) {
			t.Errorf("got %v and %v, want the lock for one of them", first, second)
		}
	})
}

// hookedStore calls a function before each listing.
type hookedStore struct {
	*memoryStore
	beforeList func()
}

func (o hookedStore) list(ctx context.Context, folder, after string) iter.Seq2[file, error] {
	o.beforeList()
	return o.memoryStore.list(ctx, folder, after)
}

// TestTwoProcessesCreateTheRepositoryAtOnce starts an archive and the first backup together, so that both try to create
// the repository.
func TestTwoProcessesCreateTheRepositoryAtOnce(t *testing.T) {
	eachKey(t, func(t *testing.T, key []byte) {
		m := newMemory()
		store := hookedStore{m, func() {
			if err := openMemory(t, m, key).Save(t.Context(), "one", "first"); err != nil {
				t.Fatal(err)
			}
		}}
		second, err := openIn(t.Context(), store, "memory", Options{Key: key}, true /* create */)
		if err != nil {
			t.Fatal(err)
		}
		var got string
		if err := second.Load(t.Context(), "one", &got); err != nil || got != "first" {
			t.Errorf("the second process read %q with the error %v, want the record of the first", got, err)
		}
	})
}

// TestANewArchiveTakesOver checks that a new archive waits to see whether the old one is alive. If the old one
// was killed, its lock expires soon.
func TestANewArchiveTakesOver(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMemory()
		m.clock = time.Now
		old, next := openMemory(t, m, testKey), openMemory(t, m, testKey)
		if _, err := old.LockAs(t.Context(), "archive", nil); err != nil {
			t.Fatal(err)
		}
		defer old.locks["archive"].stopRefreshing()
		var waitReasons []error
		onWait := func(err error) { waitReasons = append(waitReasons, err) }
		began := time.Now()
		if _, err := next.LockAs(t.Context(), "archive", onWait); !errors.Is(err, ErrInUse) || time.Since(began) > 10*time.Second || len(waitReasons) != 1 {
			t.Errorf("LockAs returned %v after %v, with the wait reasons %v; want a prompt refusal, because the old archive is alive", err, time.Since(began), waitReasons)
		}
		began = time.Now()
		// Simulate a kill of the old archive.
		old.locks["archive"].stopRefreshing()
		unlock, err := next.LockAs(t.Context(), "archive", onWait)
		if took := time.Since(began); err != nil || took > otherLockLifetime+2*lockPause || took < old.locks["archive"].safePeriod() {
			t.Fatalf("LockAs returned %v after %v, want the lock when the old archive's lock has expired", err, took)
		}
		if old.Holds("archive") || !next.Holds("archive") {
			t.Error("want only the new archive to hold the lock")
		}
		unlock()
	})
}

// TestNothingIsStoredWithoutTheLock checks that a hanging request is abandoned before another process could
// acquire the lock.
func TestNothingIsStoredWithoutTheLock(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMemory()
		r := openMemory(t, m, nil)
		if _, err := r.LockAs(t.Context(), "archive", nil); err != nil {
			t.Fatal(err)
		}
		defer r.locks["archive"].stopRefreshing()
		m.mu.Lock()
		m.stuck = true
		m.mu.Unlock()
		began := time.Now()
		err := r.Save(t.Context(), "one", "late")
		if took := time.Since(began); !errors.Is(err, ErrInUse) || took >= otherLockLifetime {
			t.Errorf("Save returned %v after %v, want it to give up before another process can get the lock", err, took)
		}
	})
}

// TestTheLockOfADeadProcess checks that a dead process's lock is released at once if the process ran on this
// machine.
func TestTheLockOfADeadProcess(t *testing.T) {
	self := processName()
	if self == "" {
		t.Skip("this system does not name processes")
	}
	machine, _, _ := strings.Cut(self, " ")
	child := exec.Command("true")
	if err := child.Run(); err != nil {
		t.Skip(err)
	}
	for _, test := range []struct {
		process  string
		wantGone bool
	}{
		// A name consists of the machine, the PID and the start time.
		{process: self},
		// This is a different process that had the same PID.
		{process: self + "0", wantGone: true},
		{process: machine + " " + strconv.Itoa(child.Process.Pid) + " 1", wantGone: true},
		{process: "another-machine " + strconv.Itoa(child.Process.Pid) + " 1"},
		// These names are malformed.
		{process: ""},
		{process: machine},
		{process: machine + " -1 1"},
	} {
		m := newMemory()
		r := openMemory(t, m, nil)
		path := "locks/backup/0123456789abcdef0123456789abcdef"
		text, err := encodeText(path, holder{Host: "h", PID: 1, Since: m.now, Process: test.process})
		if err != nil {
			t.Fatal(err)
		}
		m.files[path] = memoryFile{text, m.now}
		l, err := r.tryLock(t.Context(), backupPurpose)
		gone := err == nil
		isOtherError := !gone && !errors.Is(err, ErrInUse)
		if gone != test.wantGone || isOtherError {
			t.Errorf("process %q: %v, want its lock to have ended: %v", test.process, err, test.wantGone)
		}
		if err == nil {
			l.stopRefreshing()
		}
	}
}

func TestALongStreamNeedsTheLockInTime(t *testing.T) {
	for lockAfter, want := range map[time.Duration]error{unlockedStreamTimeMax - time.Minute: nil, unlockedStreamTimeMax + time.Minute: ErrNeedsLock} {
		bubble.Test(t, func(t *testing.T) {
			r := openMemory(t, newMemory(), nil)
			w := r.NewStream(t.Context())
			time.Sleep(lockAfter)
			mustLock(t, r)
			time.Sleep(2 * time.Minute)
			if _, err := w.Close(); !errors.Is(err, want) {
				t.Errorf("with the lock after %v, Close returned %v, want %v", lockAfter, err, want)
			}
		})
	}
}
