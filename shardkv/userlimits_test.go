package shardkv

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestARedirectedLaterStepErasesNoDebt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const rate, commands = 100, 400
		limiter := userlimit.New()
		limiter.SetUsers(map[string]userlimit.Limits{"batch": {Rate: rate}})
		seat := limiter.Join("batch", nil, func(error) {})
		step := &limitedRequest{seat: seat, commands: commands, done: func(*flotillav1.Response) {}}
		if !seat.TryTake(commands) || !step.tryPassAsLaterStep() {
			t.Fatal("the first step or the later one has to wait")
		}
		step.answer(&flotillav1.Response{Code: flotillav1.Code_NOT_LEADER})
		time.Sleep(3 * time.Second)
		if seat.TryTake(1) {
			t.Error("a command passes before the rate has made up for the first step")
		}
		time.Sleep(time.Second)
		if !seat.TryTake(1) {
			t.Error("a command waits although the rate has made up for the first step")
		}
	})
}
