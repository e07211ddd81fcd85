package logqueue

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// Output holds a server's standard output and standard error.
type Output struct {
	Stdout, Stderr io.Writer
	queues         []*queue
}

// Open puts a queue in front of each file. If both are the same file, they share one queue, so that all lines stay
// in order.
func Open(stdout, stderr *os.File) *Output {
	dropped := new(atomic.Uint64)
	first := newQueue(dropped)
	out := &Output{Stdout: stream{first, stdout}, Stderr: stream{first, stderr}, queues: []*queue{first}}
	if !sameFile(stdout, stderr) {
		second := newQueue(dropped)
		out.Stderr = stream{second, stderr}
		out.queues = append(out.queues, second)
	}
	return out
}

func sameFile(a, b *os.File) bool {
	infoA, errA := a.Stat()
	infoB, errB := b.Stat()
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// Finish writes the remaining lines of all queues. It gives up after two seconds.
func (o *Output) Finish() {
	var writers sync.WaitGroup
	for _, q := range o.queues {
		writers.Go(func() { q.finish(finishTimeout) })
	}
	writers.Wait()
}

// NewLogger returns a logger that writes to w through a handler. If w belongs to an [Output], the notices about dropped
// lines are formatted by the same kind of handler.
func NewLogger(w io.Writer, handler func(io.Writer) slog.Handler) *slog.Logger {
	if s, ok := w.(stream); ok {
		s.queue.setNotice(func(dropped uint64) []byte { return formatNotice(handler, dropped) })
	}
	return slog.New(handler(w))
}

// DroppedCounter returns a function that reports how many lines w's [Output] has dropped. It returns nil if w does not belong
// to an Output.
func DroppedCounter(w io.Writer) func() uint64 {
	if s, ok := w.(stream); ok {
		return s.queue.dropped.Load
	}
	return nil
}

// formatNotice formats the notice about dropped lines as a log line, regardless of the log level.
func formatNotice(handler func(io.Writer) slog.Handler, dropped uint64) []byte {
	var line bytes.Buffer
	record := slog.NewRecord(time.Now(), slog.LevelWarn, droppedText(dropped), 0)
	_ = handler(&line).Handle(context.Background(), record) // Writing to a buffer cannot fail.
	return line.Bytes()
}
