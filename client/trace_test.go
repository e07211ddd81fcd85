package client_test

import (
	"os"
	"slices"
	"testing"
	"time"

	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/flotilla-kv/flotilla/client"
)

// TestTrace writes and reads on a node, and checks the spans.
func TestTrace(t *testing.T) {
	connect(t)
	spans := tracetest.NewSpanRecorder()
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}, Tracer: trace.NewTracerProvider(trace.WithSpanProcessor(spans))})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	key1, key2 := inTwoGroups(t, c, "traced")
	// Find the leaders of both groups first, so that the transaction needs no extra requests.
	for _, key := range []string{key1, key2} {
		if _, err := c.Put(t.Context(), key, nil); err != nil {
			t.Fatal(err)
		}
	}
	for _, test := range []struct {
		do func() error
		// want lists the name of each span, followed by the name of its parent.
		want []string
	}{
		{func() error { _, err := c.Put(t.Context(), "traced", []byte("1")); return err }, []string{"PUT", "", "apply", "node", "log", "node", "node", "PUT"}},
		{func() error { _, err := c.Get(t.Context(), "traced"); return err }, []string{"GET", "", "node", "GET"}},
		{func() error { _, err := c.Do(t.Context(), "hset", "traced:hash", "a", "1"); return err }, []string{"HSET", "", "apply", "node", "log", "node", "node", "HSET"}},
		{func() error { _, err := c.Batch(t.Context(), client.PutOp(key1, nil)); return err }, []string{"BATCH", ""}},
		{func() error { _, err := c.MultiGet(t.Context(), []string{key1}); return err }, []string{"MULTIGET", ""}},
		{func() error {
			_, err := c.Outcome(t.Context(), client.WriteID{Client: 1, BirthMS: time.Now().UnixMilli(), Seq: 1})
			return err
		}, []string{"OUTCOME", "", "apply", "node", "log", "node", "node", "OUTCOME"}},
		{func() error {
			_, err := c.Txn().Then(client.PutOp(key1, nil), client.PutOp(key2, nil)).Commit(t.Context())
			return err
		}, []string{
			"TXN", "", "apply", "node", "apply", "node", "decide", "TXN", "log", "node", "log", "node", "node", "prepare", "node", "decide", "prepare", "TXN"}},
	} {
		var got []string
		// Retry, because on a busy machine a request may be sent twice, which adds spans.
		for range 10 {
			spans.Reset()
			if err := test.do(); err != nil {
				t.Fatal(err)
			}
			if got = withParents(t, spans.Ended()); slices.Equal(got, test.want) {
				break
			}
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("spans and their parents: %q, want %q", got, test.want)
		}
	}
}

// withParents returns the name of each span, followed by the name of its parent.
func withParents(t *testing.T, spans []trace.ReadOnlySpan) (names []string) {
	for _, s := range slices.SortedFunc(slices.Values(spans), byName) {
		parent := ""
		for _, p := range spans {
			if p.SpanContext().SpanID() != s.Parent().SpanID() {
				continue
			}
			parent = p.Name()
			if s.StartTime().Before(p.StartTime()) || s.EndTime().After(p.EndTime()) {
				t.Errorf("%s is not within %s", s.Name(), parent)
			}
		}
		names = append(names, s.Name(), parent)
	}
	return names
}

func byName(a, b trace.ReadOnlySpan) int {
	if a.Name() < b.Name() {
		return -1
	}
	return 1
}
