package logqueue

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

const (
	// bytesMax limits the memory of the queued lines. Beyond it, the oldest lines are dropped.
	bytesMax = 4 << 20
	// lineOverhead is the memory that a queued line needs in addition to its text.
	lineOverhead = 64
	// finalLineCount is the number of lines that are still written at exit if the reader is too slow for all. They
	// explain why the process ends.
	finalLineCount = 20
	// finishTimeout limits the writing at exit. If lines remain after half of it, all but the last
	// finalLineCount lines are dropped.
	finishTimeout = 2 * time.Second
	// fullPause is the delay before retrying a write to a non-blocking file that is full.
	fullPause = 10 * time.Millisecond
)

// queue holds lines, and writes them in order from its own goroutine.
type queue struct {
	// wake signals that there may be something to write.
	wake chan struct{}
	// done is closed when finish has been called and all lines are written.
	done chan struct{}

	// dropped counts the dropped lines. All queues of an Output share it.
	dropped *atomic.Uint64

	// mu guards the fields below.
	mu    sync.Mutex
	lines []outputLine
	bytes int
	// unreported is the number of lines that were dropped since the last notice.
	unreported   uint64
	formatNotice func(dropped uint64) []byte
	finishing    bool
}

// outputLine holds the bytes of one call of Write.
type outputLine struct {
	file *os.File
	text []byte
}

// stream is an io.Writer that queues its lines for a file.
type stream struct {
	queue *queue
	file  *os.File
}

// newQueue returns a queue, and starts its goroutine.
func newQueue(dropped *atomic.Uint64) *queue {
	q := &queue{wake: make(chan struct{}, 1), done: make(chan struct{}), dropped: dropped, formatNotice: plainNotice}
	go q.run()
	return q
}

func plainNotice(dropped uint64) []byte {
	return fmt.Appendf(nil, "flotilla: %s\n", droppedText(dropped))
}

func droppedText(dropped uint64) string {
	if dropped == 1 {
		return "1 log line was dropped"
	}
	return fmt.Sprintf("%d log lines were dropped", dropped)
}

// Write queues a copy of p. It never blocks and never fails.
func (s stream) Write(p []byte) (int, error) {
	s.queue.add(outputLine{s.file, append([]byte(nil), p...)})
	return len(p), nil
}

func (q *queue) add(l outputLine) {
	q.mu.Lock()
	q.lines = append(q.lines, l)
	q.bytes += l.size()
	for q.bytes > bytesMax && len(q.lines) > 1 {
		q.drop()
	}
	q.mu.Unlock()
	wakeup.Send(q.wake)
}

func (l outputLine) size() int { return len(l.text) + lineOverhead }

// drop removes the oldest line. The caller holds mu.
func (q *queue) drop() {
	q.pop()
	q.dropped.Add(1)
	q.unreported++
}

func (q *queue) pop() outputLine {
	l := q.lines[0]
	q.lines[0] = outputLine{}
	q.lines = q.lines[1:]
	q.bytes -= l.size()
	return l
}

// next removes the oldest line from the queue and returns it. If lines were dropped before that line, it also returns
// a notice about them, and the number of lines that the notice reports.
func (q *queue) next() (notice []byte, l outputLine, reported uint64, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines) == 0 {
		return nil, l, 0, false
	}
	reported = q.unreported
	if reported > 0 {
		notice = q.formatNotice(reported)
		q.unreported = 0
	}
	return notice, q.pop(), reported, true
}

func (q *queue) run() {
	defer close(q.done)
	for {
		isFinishing := q.isFinishing() // If it is true, next sees every line that was added before finish.
		notice, l, reported, ok := q.next()
		if ok {
			q.write(notice, l, reported)
			continue
		}
		if isFinishing {
			return
		}
		<-q.wake
	}
}

// write writes the notice, if any, and then the line. If that fails, it counts the line as dropped. reported is the
// number in the notice. If the notice cannot be written, the next one includes that number.
func (q *queue) write(notice []byte, l outputLine, reported uint64) {
	err := writeAll(l.file, notice)
	if err == nil {
		reported = 0
		err = writeAll(l.file, l.text)
	}
	if err != nil {
		q.dropped.Add(1)
		q.mu.Lock()
		q.unreported += reported + 1
		q.mu.Unlock()
	}
}

// writeAll writes text to a file that another process may have made non-blocking. If an error cuts a line short, it
// adds a newline.
func writeAll(file *os.File, text []byte) error {
	for len(text) > 0 {
		n, err := file.Write(text)
		text = text[n:]
		switch {
		case errors.Is(err, syscall.EAGAIN):
			time.Sleep(fullPause)
		case err != nil && n > 0:
			_, _ = file.Write([]byte("\n"))
			return err
		case err != nil:
			return err
		}
	}
	return nil
}

func (q *queue) isFinishing() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.finishing
}

// finish writes the remaining lines within the given time. If the reader is too slow for all of them, it writes only
// the last ones.
func (q *queue) finish(timeout time.Duration) {
	q.mu.Lock()
	q.finishing = true
	q.mu.Unlock()
	wakeup.Send(q.wake)
	if q.doneWithin(timeout / 2) {
		return
	}
	q.mu.Lock()
	for len(q.lines) > finalLineCount {
		q.drop()
	}
	q.mu.Unlock()
	q.doneWithin(timeout / 2)
}

func (q *queue) doneWithin(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-q.done:
		return true
	case <-timer.C:
		return false
	}
}

// setNotice sets the function that formats the notice about dropped lines.
func (q *queue) setNotice(notice func(dropped uint64) []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.formatNotice = notice
}
