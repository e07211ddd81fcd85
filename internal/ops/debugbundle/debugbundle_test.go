package debugbundle

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestKeysAndCredentialsInTextsAreRedacted(t *testing.T) {
	r := newRedactor(&flotillav1.ShardMap{ClusterId: "0123456789abcdef01234567", Nodes: []*flotillav1.Node{{Name: "n1", Zone: "zürich"}}})
	// In a wanted text, # stands for a redacted part. An empty one means that the text must not change.
	for text, want := range map[string]string{
		`"n1" joined, zone "zürich"`:                                "",
		"the node's log took 3µs in 0123456789abcdef01234567 twice": "",
		`from "a \" b" to "c" is empty`:                             "from # to # is empty",
		`key "cut off`:                                              "key #",
		"no access to the 'a b' key":                                "no access to the #",
		`pebble: out of order: d\x00\x02a b#7,SET`:                  "pebble: out of order: #",
		"raw d\x00a b":                                              "raw #",
		"list: key 6162 is too short":                               "list: #",
		"bounds 6400000000000000026162":                             "bounds #",
		"at s3://id:p@ss@bucket/dir?token=x failed":                 "at s3://#@bucket/dir?# failed",
	} {
		want = strings.ReplaceAll(want, "#", redacted)
		if want == "" {
			want = text
		}
		if got := r.text(text); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
}

func FuzzQuotedKeysStayOut(f *testing.F) {
	f.Add("a\"", "\\\xff ://")
	f.Fuzz(func(t *testing.T, before, after string) {
		if got := newRedactor(nil).text(clip(fmt.Sprintf("the key %q differs", before+"hushed"+after))); strings.Contains(got, "hushed") {
			t.Errorf("the redacted text %q still has the quoted key", got)
		}
	})
}

func TestTheLogKeepsProblemsAndNoData(t *testing.T) {
	var l Log
	logger := l.Tee(slog.New(slog.DiscardHandler)).With("group", 7)
	logger.Error("failed", "from", []byte("k"), "err", fmt.Errorf("at %q", "k"), "panic", "k", "stack", "(*T).f({0x6b, 0x1})", "in", time.Second)
	for i := range 10_000 {
		logger.Info("elected", "term", i)
	}
	text := strings.ReplaceAll(string(l.text(newRedactor(nil))), redacted, "#")
	first, _, _ := strings.Cut(text, "\n")
	if !strings.HasSuffix(first, `ERROR failed group=7 from=# err="at #" panic=# stack=(*T).f(...) in=1s`) {
		t.Errorf("the first line is %s, want the error with its data redacted", first)
	}
	if !strings.HasSuffix(text, "term=9999\n") || strings.Contains(text, "term=1\n") {
		t.Error("want the log to have the latest Info line, and not the oldest")
	}
}

func TestACPUProfileEndsWithItsCall(t *testing.T) {
	s := NewServer(Sources{Map: func() *flotillav1.ShardMap { return nil }})
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := s.GetDiagnostic(ctx, &flotillav1.GetDiagnosticRequest{Name: fileCPU, CpuMs: 60_000}); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("a profile that outlasts its call returned %v, want DeadlineExceeded", err)
	}
	if file, err := s.GetDiagnostic(t.Context(), &flotillav1.GetDiagnosticRequest{Name: fileCPU, CpuMs: 1}); err != nil || len(file.Content) == 0 {
		t.Errorf("the next profile is empty or failed: %v", err)
	}
}

// stuckNode hangs when asked for metrics.
type stuckNode struct{ grpc.ClientConnInterface }

func (stuckNode) Invoke(ctx context.Context, _ string, request, _ any, _ ...grpc.CallOption) error {
	if q, isDiagnostic := request.(*flotillav1.GetDiagnosticRequest); isDiagnostic && q.Name == fileMetrics {
		<-ctx.Done()
	}
	return status.FromContextError(ctx.Err()).Err()
}

func TestAStuckNodeGivesWhatItCan(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		result, err := Write(t.Context(), io.Discard, Options{
			Map:  &flotillav1.ShardMap{Nodes: []*flotillav1.Node{{Id: 2, Name: "rack/n2"}}},
			Conn: func(string) (grpc.ClientConnInterface, error) { return stuckNode{}, nil },
		})
		want := []string{"nodes/2-rack%2Fn2/metrics.txt: no answer"}
		if err != nil || result.Nodes != 1 || !slices.Equal(result.Missing, want) {
			t.Errorf("Write returned %+v and the error %v, want 1 node, and a line about what is missing", result, err)
		}
	})
}
