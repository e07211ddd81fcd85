package rsm

import (
	"strings"
	"testing"
)

func TestAMemStateKeepsOnlyWhatAGroupWould(t *testing.T) {
	state := NewMemState()
	if result, err := state.Apply(counters, []byte("add k")); string(result) != "1" || err != nil {
		t.Fatalf("the first addition returned %q and error %v, want 1", result, err)
	}
	_, err := state.Apply(counters, []byte("refuse k"))
	wantError(t, err, "", errRefused)
	_, err = state.Apply(counters, []byte("add "+strings.Repeat("k", keyBytesMax+1)))
	wantError(t, err, "", ErrTooLarge)
	var calls byte
	_, err = state.Apply(func(s *State, _ []byte) ([]byte, error) {
		calls++
		s.Set("k", []byte{calls})
		return nil, nil
	}, nil)
	wantError(t, err, "not deterministic")
	_, err = state.Apply(func(s *State, command []byte) ([]byte, error) {
		s.Delete("k")
		clear(command)
		return nil, nil
	}, []byte("x"))
	wantError(t, err, "changed its command")
	if got := count(&state.View, "k"); got != 1 {
		t.Errorf("the key has %d, want 1", got)
	}
}
