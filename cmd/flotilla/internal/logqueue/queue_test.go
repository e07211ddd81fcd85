package logqueue

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// newPipe returns a queue that writes to a pipe from which nothing reads yet.
func newPipe(t *testing.T) (q *queue, w io.Writer, reader *os.File) {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	q = newQueue(new(atomic.Uint64))
	t.Cleanup(func() {
		reader.Close() // This ends a blocked write.
		q.finish(wait.Deadline)
		writer.Close()
	})
	return q, stream{q, writer}, reader
}

func TestAQueueKeepsAllLinesInOrder(t *testing.T) {
	q, w, reader := newPipe(t)
	const count = 20_000
	received := make(chan string, count)
	go func() {
		defer close(received)
		for lines := bufio.NewScanner(reader); lines.Scan(); {
			received <- lines.Text()
		}
	}()
	for i := range count {
		fmt.Fprintln(w, i)
	}
	for i := range count {
		if got := <-received; got != fmt.Sprint(i) {
			t.Fatalf("line %d is %q, want its number", i, got)
		}
	}
	if n := q.dropped.Load(); n != 0 {
		t.Errorf("%d lines were dropped, want none", n)
	}
}

// TestTheProcessDoesNotWaitForAReader checks that the oldest lines are dropped while the reader hangs. When it
// resumes, it gets their number and then the remaining lines. There may be two notices, because the first lines may
// be dropped before the pipe is full.
func TestTheProcessDoesNotWaitForAReader(t *testing.T) {
	q, w, reader := newPipe(t)
	line := strings.Repeat("x", 1000)
	const count = 3 * bytesMax / 1000
	logger := NewLogger(w, func(w io.Writer) slog.Handler {
		return slog.NewJSONHandler(w, &slog.HandlerOptions{Level: slog.LevelError})
	})
	for range count {
		fmt.Fprintln(w, line)
	}
	logger.Error("the last line")
	dropped := q.dropped.Load()
	if dropped == 0 || dropped >= count {
		t.Fatalf("%d of %d lines were dropped, want some but not all", dropped, count)
	}
	kept, reported := uint64(0), uint64(0)
	lines := bufio.NewScanner(reader)
	for lines.Scan() {
		var logged struct{ Msg string }
		var noticeCount uint64
		if lines.Text() == line {
			kept++
		} else if err := json.Unmarshal(lines.Bytes(), &logged); err != nil {
			t.Fatalf("invalid JSON: %v: %s", err, lines.Text())
		} else if logged.Msg == "the last line" {
			break
		} else if logged.Msg == "1 log line was dropped" && kept <= 100 {
			noticeCount = 1
		} else if _, err := fmt.Sscanf(logged.Msg, "%d log lines were dropped", &noticeCount); err != nil || kept > 100 {
			t.Errorf("after %d lines: got %q, want a notice near the start", kept, logged.Msg)
		}
		reported += noticeCount
	}
	if reported != dropped || kept+dropped != count {
		t.Errorf("of %d lines, %d were read and %d dropped, but the notices report %d", count, kept, dropped, reported)
	}
}

// TestFinishDoesNotWaitForeverForAReader checks that finish respects its time limit, and that a reader that resumes in
// time gets the last lines.
func TestFinishDoesNotWaitForeverForAReader(t *testing.T) {
	q, w, reader := newPipe(t)
	fillPipe(w.(stream).file)
	for i := range 100_000 {
		fmt.Fprintln(w, i)
	}
	q.finish(20 * time.Millisecond)
	select {
	case <-q.done:
		t.Fatal("the queue has finished, although nothing reads the pipe")
	default:
	}
	got := make(chan string)
	go func() {
		var last string
		for lines := bufio.NewScanner(reader); last != "99999" && lines.Scan(); {
			last = lines.Text()
		}
		got <- last
	}()
	q.finish(wait.Deadline)
	if last := <-got; last != "99999" {
		t.Errorf("got the last line %q, want 99999", last)
	}
	if q.dropped.Load() < 50_000 {
		t.Errorf("%d lines were dropped, want at least 50,000", q.dropped.Load())
	}
}

// fillPipe writes until the pipe is full.
func fillPipe(pipe *os.File) {
	for _, size := range []int{1 << 10, 1} {
		for err := error(nil); err == nil; {
			pipe.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
			_, err = pipe.WriteString(strings.Repeat("\n", size))
		}
	}
	pipe.SetWriteDeadline(time.Time{})
}

// TestAQueueOutlivesItsReader checks that lines are dropped without further harm after the reader has closed the
// pipe.
func TestAQueueOutlivesItsReader(t *testing.T) {
	q, w, reader := newPipe(t)
	reader.Close()
	for i := range 10 {
		fmt.Fprintln(w, i)
	}
	q.finish(wait.Deadline)
	if n := q.dropped.Load(); n != 10 {
		t.Errorf("%d lines were dropped, want 10", n)
	}
}

// The last line often says why a process ends. It must be written even if it arrives just after the queue's goroutine
// has found the queue empty.
func TestTheLineBeforeTheEndIsWritten(t *testing.T) {
	// A mutex is handed over in the order of arrival, once a goroutine that has waited this long fails to get it.
	const starvation = 5 * time.Millisecond
	q := newQueue(new(atomic.Uint64))
	time.Sleep(starvation)
	q.mu.Lock()
	wakeup.Send(q.wake)
	time.Sleep(starvation)
	go func() { // This takes its turn right after the queue's goroutine.
		q.mu.Lock()
		q.lines = append(q.lines, outputLine{text: []byte("line")}) // It has no file, so writing it counts as a drop.
		q.finishing = true
		q.mu.Unlock()
		wakeup.Send(q.wake)
	}()
	time.Sleep(starvation)
	q.mu.Unlock()
	q.mu.Lock()
	time.Sleep(starvation)
	q.mu.Unlock()
	if !q.doneWithin(wait.Deadline) || q.dropped.Load() != 1 {
		t.Error("the queue did not try to write its last line")
	}
}
