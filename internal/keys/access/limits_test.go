package access

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func editInSteps(t *testing.T, name string, steps ...string) (stored string) {
	t.Helper()
	for _, step := range steps {
		var err error
		if stored, err = Edit(name, stored, strings.Fields(step)); err != nil {
			t.Fatalf("%s: %v", step, err)
		}
	}
	return stored
}

func TestLimitsAndRightsAreIndependent(t *testing.T) {
	const rights = "on >secret ~a:* +get"
	for _, later := range []string{"", "+set", "off", "reset", "reset on nopass"} {
		with := Parse("batch", editInSteps(t, "batch", rights, "max-rate=5 MAX-CONNECTIONS=7", "max-rate=6", later))
		without := Parse("batch", editInSteps(t, "batch", rights, later))
		if LimitsOf(with) != (userlimit.Limits{Rate: 6, Connections: 7}) || !slices.Equal(with.Rules(), without.Rules()) {
			t.Errorf("after %q, the user has %+v and %q; want its limits and %q", later, LimitsOf(with), with.Rules(), without.Rules())
		}
	}
	if got, want := editInSteps(t, "batch", rights, "max-rate=5", "max-rate=0"), editInSteps(t, "batch", rights); got != want {
		t.Errorf("without its limit, the user is stored as %q; want %q", got, want)
	}
}

func TestInvalidLimits(t *testing.T) {
	for _, rules := range []string{"on max-rate", "on max-rate=", "on max-rate=-1", "on max-rate=1.5", "on max-connections=1000000001", "on (max-rate=1)", "max-rate=1"} {
		if stored, err := Edit("batch", "", strings.Fields(rules)); err == nil {
			t.Errorf("%q is stored as %q; want an error", rules, stored)
		}
	}
}

// Enforcing rights locks the default user only while it is unchanged.
func TestALimitDoesNotUnlockTheDefaultUser(t *testing.T) {
	for steps, wantOpen := range map[string]bool{"max-rate=5": false, "max-rate=9,max-rate=0,max-rate=5": false, "max-rate=5,on": true} {
		users, stored := NewUsers(), editInSteps(t, Default, strings.Split(steps, ",")...)
		users.Follow(&shardmap.Map{Access: shardmap.Access{Revision: 3, Enforced: true, Users: []shardmap.User{{Name: Default, Rules: stored, Revision: 3}}}})
		u := users.Table().User(Default)
		if isOpen := users.Table().Accepts(u, Password{}); isOpen != wantOpen || !u.On || !u.Unrestricted() || LimitsOf(u).Rate != 5 {
			t.Errorf("after %q, default has %q and %+v, and needs no password: %v", steps, u.Rules(), LimitsOf(u), isOpen)
		}
	}
}
