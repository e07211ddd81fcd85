package admit

import "testing"

func TestTheBudgetFollowsTheContainerOrTheMachine(t *testing.T) {
	// An input of zero means that there is no such limit, or that it is unknown. bytes and peak are the expected budget.
	for _, c := range []struct {
		configured, container, machine int64
		bytes, peak                    int
	}{
		{configured: 0, container: 0, machine: 64, bytes: 32, peak: 64},
		{configured: 0, container: 8, machine: 64, bytes: 8, peak: 8},
		{configured: 0, container: 128, machine: 64, bytes: 32, peak: 64},
		{configured: 4, container: 8, machine: 64, bytes: 4, peak: 4},
		{configured: 16, container: 8, machine: 64, bytes: 8, peak: 8},
		{configured: 128, container: 0, machine: 64, bytes: 64, peak: 64},
		{configured: 16, container: 0, machine: 0, bytes: 16, peak: 16},
	} {
		if got := chooseBudget(c.configured, c.container, c.machine); got.Bytes != c.bytes || got.Peak != c.peak {
			t.Errorf("%+v: got the budget %+v", c, got)
		}
	}
}
