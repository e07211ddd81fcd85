package admit

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestAWindowAdmitsWritesThatFitOrOneOversizedWrite(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		var window WriteWindow
		enter := func(bytes int) (func(), error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return n.connect("").Enter(ctx, &window, bytes)
		}
		leave, err := enter(2 * WindowBytes)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := enter(1); !errors.Is(err, ErrBusy) {
			t.Errorf("a write beside a huge one: got %v, want ErrBusy", err)
		}
		time.AfterFunc(time.Second/2, leave)
		for i, want := range []error{nil, nil, ErrBusy} {
			if _, err := enter(WindowBytes / 2); !errors.Is(err, want) {
				t.Errorf("write %d of half a window: got %v, want %v", i, err, want)
			}
		}
		if len(window.flows) > 0 {
			t.Errorf("the window remembers %d connections", len(window.flows))
		}
	})
}
