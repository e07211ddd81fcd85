package logstore

import (
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// evidenceWriter updates the evidence file, which records how far the log was
// synced. It does so in the background, at most Options.EvidenceEvery after
// each sync of the log.
type evidenceWriter struct {
	delay time.Duration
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

func newEvidenceWriter(file *evidenceFile, delay time.Duration, latest evidence, stop *disk.Stop) *evidenceWriter {
	return &evidenceWriter{
		file: file, delay: delay, stop: stop, latest: latest,
		dirty: make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{}),
	}
}

// update schedules e to be written to the file. It does not block.
func (w *evidenceWriter) update(e evidence) {
	w.mu.Lock()
	w.latest = e
	w.mu.Unlock()
	wakeup.Send(w.dirty)
}

// loop waits for an update, and writes the evidence w.delay later. It does no
// work while the log is idle.
func (w *evidenceWriter) loop() {
	defer close(w.done)
	timer := time.NewTimer(w.delay)
	defer timer.Stop()
	for {
		select {
		case <-w.dirty:
		case <-w.closing:
			return
		}
		timer.Reset(w.delay)
		select {
		case <-timer.C:
		case <-w.closing:
		}
		if err := w.write(); err != nil {
			w.stop.Fail(err)
			return
		}
	}
}

func (w *evidenceWriter) write() error {
	w.fileMu.Lock()
	defer w.fileMu.Unlock()
	return w.file.write(w.current())
}

func (w *evidenceWriter) current() evidence {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.latest
}

// close writes the latest evidence and closes the file. update must not be called afterwards.
func (w *evidenceWriter) close() error {
	close(w.closing)
	<-w.done
	if err := w.stop.Err(); err != nil {
		return err
	}
	if err := w.write(); err != nil {
		w.stop.Fail(err)
		return err
	}
	return w.file.close()
}
