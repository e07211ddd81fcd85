package logstore

import (
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
)

// evidenceWriter updates the evidence file in the background, at most Options.EvidenceEvery after each sync of the log.
type evidenceWriter struct {
	every time.Duration
	stop  *disk.Stop

	// fileMu is held while file is written, checked or replaced.
	fileMu sync.Mutex
	file   *evidenceFile

	// mu guards latest.
	mu     sync.Mutex
	latest evidence
	// dirty signals that latest has changed since it was last written.
	dirty   chan struct{}
	closing chan struct{}
	done    chan struct{}
}

func newEvidenceWriter(file *evidenceFile, every time.Duration, latest evidence, stop *disk.Stop) *evidenceWriter {
	return &evidenceWriter{
		file: file, every: every, stop: stop, latest: latest,
		dirty: make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{}),
	}
}

// update schedules e to be written to the file. It does not block.
func (k *evidenceWriter) update(e evidence) {
	k.mu.Lock()
	k.latest = e
	k.mu.Unlock()
	select {
	case k.dirty <- struct{}{}:
	default:
	}
}

// loop writes the evidence one interval after an update. It does no work while the log is idle.
func (k *evidenceWriter) loop() {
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

func (k *evidenceWriter) write() error {
	k.fileMu.Lock()
	defer k.fileMu.Unlock()
	return k.file.write(k.current())
}

func (k *evidenceWriter) current() evidence {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.latest
}

// close writes the latest evidence and closes the file. update must not be called afterwards.
func (k *evidenceWriter) close() error {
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
