package main

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Watch sends a put, a delete and a clear that follow version 5.
func (s *kvStub) Watch(q *flotillav1.WatchRequest, stream grpc.ServerStreamingServer[flotillav1.WatchResponse]) error {
	s.mu.Lock()
	s.watchStarts = append(s.watchStarts, q.GetShards()[0])
	s.mu.Unlock()
	events := []*flotillav1.WatchEvent{
		{Kind: flotillav1.WatchEvent_PUT, Key: []byte("k"), Value: []byte{0xff}, Version: 6, ExpireAtMs: 1},
		{Kind: flotillav1.WatchEvent_DELETE, Key: []byte("k"), Version: 7},
		{Kind: flotillav1.WatchEvent_CLEAR, Key: []byte("a"), Prefix: []byte("k"), Version: 8},
	}
	err := stream.Send(&flotillav1.WatchResponse{Parts: []*flotillav1.WatchPart{
		{Kind: flotillav1.WatchPart_BEGIN, Version: 5},
		{Kind: flotillav1.WatchPart_CHANGES, After: 5, Version: 8, Events: events},
	}})
	<-stream.Context().Done()
	return err
}

// stoppingWriter calls stop after it has received a number of lines.
type stoppingWriter struct {
	// mu guards the fields below.
	mu        sync.Mutex
	buffer    bytes.Buffer
	linesLeft int
	stop      context.CancelFunc
}

func (l *stoppingWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.linesLeft -= bytes.Count(p, []byte("\n"))
	if l.linesLeft <= 0 {
		l.stop()
	}
	return l.buffer.Write(p)
}

func TestWatchPrintsOneLinePerEvent(t *testing.T) {
	s := newKVStub(t)
	const (
		wantTable     = "put\t6\tk\t\"\\xff\"\ndelete\t7\tk\nclear\t8\tfrom \"a\" to \"\", prefix \"k\"\n"
		firstJSONLine = `{"kind":"put","shard":0,"version":6,"key":"k","value":"/w==","encoding":"base64","expires_at":"1970-01-01T00:00:00.001Z","end":"","prefix":"","token":""}` + "\n"
	)
	watch := func(args ...string) (stdout, stderr string) {
		t.Helper()
		ctx, stop := context.WithTimeout(context.Background(), wait.Deadline)
		defer stop()
		out, stderrBuffer := &stoppingWriter{linesLeft: 3, stop: stop}, new(bytes.Buffer)
		if code := run(ctx, append([]string{"watch", "--server", s.addr}, args...), nil, out, stderrBuffer); code != exitOK {
			t.Fatalf("watch %v exits with %d: %s", args, code, stderrBuffer)
		}
		return out.buffer.String(), stderrBuffer.String()
	}
	if got, _ := watch("k"); got != wantTable {
		t.Errorf("got\n%s\nwant\n%s", got, wantTable)
	}
	if got, _ := watch("--prefix", "", "-o", "json"); !strings.HasPrefix(got, firstJSONLine) {
		t.Errorf("got\n%s\nwant it to begin with\n%s", got, firstJSONLine)
	}
	got, stderrText := watch("k", "--from", "5", "--tokens", "-o", "json")
	token, found := strings.CutPrefix(strings.TrimSpace(stderrText), "to continue: --from ")
	if !found || !strings.HasSuffix(got, `"token":"`+token+"\"}\n") {
		t.Errorf("got %q on stderr, want the token of the last line of\n%s", stderrText, got)
	}
	s.mu.Lock()
	last := s.watchStarts[2]
	s.mu.Unlock()
	if last.Start != flotillav1.WatchFrom_AFTER || last.Version != 5 {
		t.Errorf("got a watch from %v, want one after version 5", last)
	}
}

// fullDisk accepts a limited number of writes.
type fullDisk struct{ writesLeft int }

func (d *fullDisk) Write(p []byte) (int, error) {
	d.writesLeft--
	if d.writesLeft < 0 {
		return 0, errors.New("no space left")
	}
	return len(p), nil
}

// TestWatchResumesAfterTheLastPrintedEvent checks that an event that could not be printed is delivered again when the
// watch continues.
func TestWatchResumesAfterTheLastPrintedEvent(t *testing.T) {
	s := newKVStub(t)
	ctx, stop := context.WithTimeout(context.Background(), wait.Deadline)
	defer stop()
	stderrBuffer := new(bytes.Buffer)
	if code := run(ctx, []string{"watch", "--server", s.addr, "k"}, nil, &fullDisk{writesLeft: 1}, stderrBuffer); code == exitOK {
		t.Fatal("watch succeeded, although its output failed")
	}
	_, token, _ := strings.Cut(stderrBuffer.String(), "to continue: --from ")
	token, _, _ = strings.Cut(token, "\n")
	run(ctx, []string{"watch", "--server", s.addr, "k", "--from", token}, nil, &fullDisk{}, stderrBuffer)
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.watchStarts[len(s.watchStarts)-1]; len(s.watchStarts) != 2 || last.Version != 6 {
		t.Errorf("got a watch from %v after %s, want one after version 6", last, stderrBuffer)
	}
}

func TestWrongWatches(t *testing.T) {
	for _, args := range [][]string{
		{}, {"k", "--prefix", "k"}, {"--prefix", "k", "--from", "5"}, {"k", "--from", "?"}, {"k", "--from", "5", "--state"}, {"k", "-o", "xml"}, {"k", "--timeout", "0s"},
	} {
		var out, stderrText bytes.Buffer
		if code := run(context.Background(), append([]string{"watch"}, args...), nil, &out, &stderrText); code != exitUsage {
			t.Errorf("watch %v exits with %d, want a usage error: %s", args, code, &stderrText)
		}
	}
}
