package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// newPipe returns an outlet that writes to a pipe without a reader.
func newPipe(t *testing.T) (o *outlet, w io.Writer, reader *os.File) {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	o = newOutlet(new(atomic.Uint64))
	t.Cleanup(func() {
		reader.Close() // ends a blocked write
		o.finish(wait.Deadline)
		writer.Close()
	})
	return o, stream{o, writer}, reader
}

func TestAnOutletKeepsAllLinesInOrder(t *testing.T) {
	o, w, reader := newPipe(t)
	const count = 20_000
	read := make(chan string, count)
	go func() {
		defer close(read)
		for lines := bufio.NewScanner(reader); lines.Scan(); {
			read <- lines.Text()
		}
	}()
	for i := range count {
		fmt.Fprintln(w, i)
	}
	for i := range count {
		if got := <-read; got != fmt.Sprint(i) {
			t.Fatalf("line %d is %q", i, got)
		}
	}
	if n := o.dropped.Load(); n != 0 {
		t.Errorf("%d lines were dropped", n)
	}
}

// TestTheProcessDoesNotWaitForAReader: while the reader hangs, the oldest lines are dropped. When it
// continues, it gets their number and then the remaining lines. There may be two notices: the
// first lines may be dropped before the pipe is full.
func TestTheProcessDoesNotWaitForAReader(t *testing.T) {
	o, w, reader := newPipe(t)
	line := strings.Repeat("x", 1000)
	const count = 3 * outletBytesMax / 1000
	logger, err := (&logFlags{level: "error", format: "json"}).logger(w)
	if err != nil {
		t.Fatal(err)
	}
	for range count {
		fmt.Fprintln(w, line)
	}
	logger.Error("the last line")
	dropped := o.dropped.Load()
	if dropped == 0 || dropped >= count {
		t.Fatalf("%d of %d lines were dropped", dropped, count)
	}
	kept, told := uint64(0), uint64(0)
	lines := bufio.NewScanner(reader)
	for lines.Scan() {
		var logged struct{ Msg string }
		var more uint64
		if lines.Text() == line {
			kept++
		} else if err := json.Unmarshal(lines.Bytes(), &logged); err != nil {
			t.Fatalf("%v: %s", err, lines.Text())
		} else if logged.Msg == "the last line" {
			break
		} else if logged.Msg == "1 log line was dropped" && kept <= 100 {
			more = 1
		} else if _, err := fmt.Sscanf(logged.Msg, "%d log lines were dropped", &more); err != nil || kept > 100 {
			t.Errorf("after %d lines: %q", kept, logged.Msg)
		}
		told += more
	}
	if told != dropped || kept+dropped != count {
		t.Errorf("of %d lines %d were read, %d dropped, and %d were said to be", count, kept, dropped, told)
	}
}

// TestAnOutletEndsWithoutItsReader: finish respects its time limit. A reader that continues
// before that gets the last lines.
func TestAnOutletEndsWithoutItsReader(t *testing.T) {
	o, w, reader := newPipe(t)
	fillPipe(w.(stream).to)
	for i := range 100_000 {
		fmt.Fprintln(w, i)
	}
	o.finish(20 * time.Millisecond)
	select {
	case <-o.done:
		t.Fatal("all was written to nobody")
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
	o.finish(wait.Deadline)
	if last := <-got; last != "99999" {
		t.Errorf("the last line is %q", last)
	}
	if o.dropped.Load() < 50_000 {
		t.Errorf("%d lines were dropped", o.dropped.Load())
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

// TestAnOutletOutlivesItsReader: without a reader, lines are lost and nothing else happens.
func TestAnOutletOutlivesItsReader(t *testing.T) {
	o, w, reader := newPipe(t)
	reader.Close()
	for i := range 10 {
		fmt.Fprintln(w, i)
	}
	o.finish(wait.Deadline)
	if n := o.dropped.Load(); n != 10 {
		t.Errorf("%d lines were dropped, want 10", n)
	}
}
