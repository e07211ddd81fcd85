//go:build long

package client

import (
	"testing"
	"time"
)

// A node that says nothing is left, though the connection stands.
func TestLongASilentNodeIsLeft(t *testing.T) {
	f := newFakeCluster(t, 3)
	asked := f.scripts(
		func(_ *flotillav1.WatchRequest, stream watchSender) {
			say(stream, part(partBegin, 0, 0, 5))
			<-stream.Context().Done()
		},
		func(_ *flotillav1.WatchRequest, stream watchSender) {
			say(stream, part(partBegin, 0, 0, 5), part(partChanges, 0, 5, 6, 6))
			<-stream.Context().Done()
		},
	)
	w, err := f.client(Options{}).Watch(within(t, 20*time.Second), keyOf(0, "k"))
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	began := time.Now()
	if got := told(t, w, 1); got != "put@6" || asked()[0][:6] == asked()[1][:6] {
		t.Errorf("told %s; asked %q", got, asked())
	}
	if took := time.Since(began); took > watchSilence+2*time.Second {
		t.Errorf("it took %v", took)
	}
}
