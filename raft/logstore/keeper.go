package logstore

import (
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
)

// evidenceKeeper records each sync in the evidence file, at most one interval
// later.
type evidenceKeeper struct {
	every time.Duration
	stop  *disk.Stop

	// using is held while file is written, checked or replaced.
	using sync.Mutex
	file  *evidenceFile

	mu      sync.Mutex // guards latest
	latest  evidence
	dirty   chan struct{} // latest has changed since it was last written; capacity 1
	closing chan struct{}
	done    chan struct{}
}

func newEvidenceKeeper(file *evidenceFile, every time.Duration, latest evidence, stop *disk.Stop) *evidenceKeeper {
	return &evidenceKeeper{
		file: file, every: every, stop: stop, latest: latest,
		dirty: make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{}),
	}
}

// note records what has become durable.
func (k *evidenceKeeper) note(e evidence) {
	k.mu.Lock()
	k.latest = e
	k.mu.Unlock()
	select {
	case k.dirty <- struct{}{}:
	default:
	}
}

// loop blocks while nothing is written to the log.
func (k *evidenceKeeper) loop() {
	defer close(k.done)
	timer := time.NewTimer(k.every)
	defer timer.Stop()
	for {
		select {
		case <-k.dirty:
		case <-k.closing:
			return
		}
		timer.Reset(k.every)
		select {
		case <-timer.C:
		case <-k.closing:
		}
		if err := k.write(); err != nil {
			k.stop.Fail(err)
			return
		}
	}
}

func (k *evidenceKeeper) write() error {
	k.using.Lock()
	defer k.using.Unlock()
	return k.file.write(k.noted())
}

func (k *evidenceKeeper) noted() evidence {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.latest
}

// close writes the latest evidence. note must not be called afterwards.
func (k *evidenceKeeper) close() error {
	close(k.closing)
	<-k.done
	if err := k.stop.Err(); err != nil {
		return err
	}
	if err := k.write(); err != nil {
		k.stop.Fail(err)
		return err
	}
	return k.file.close()
}
