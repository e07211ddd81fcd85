package main

import "testing"

// A program such as Traefik enables its notifications once, and would wait for ever at a successor without them.
func TestSuccessorsInheritKeyspaceNotifications(t *testing.T) {
	const (
		set     = "settings set notify-keyspace-events "
		warning = set + "'AKE'"
		limited = "user set restore on ~* +flotilla|restore +flotilla|backup +flotilla|status"
	)
	restore := func(s *succession, user string) string {
		s.old.mustRun("backup create " + s.location)
		return s.as(s.recent, user).expect("backup restore --no-users "+s.location, exitOK, "restored")
	}
	takeOver := func(s *succession, follower, user string) string {
		s.follow(s.as(s.recent, follower))
		s.old.mustRun("freeze")
		return s.as(s.recent, user).expect(s.takeOver("--no-users"), exitOK, "")
	}
	for name, c := range map[string]struct {
		replace func(*succession) (printed string)
		want    string
		warns   bool
	}{
		"restore":                     {replace: func(s *succession) string { return restore(s, "ops") }, want: "AKE"},
		"restore without the right":   {replace: func(s *succession) string { return restore(s, "restore") }, want: "gxKE", warns: true},
		"by the follower":             {replace: func(s *succession) string { return takeOver(s, "ops", "restore") }, want: "AKE"},
		"by the take-over":            {replace: func(s *succession) string { return takeOver(s, "restore", "ops") }, want: "AKE"},
		"take-over without the right": {replace: func(s *succession) string { return takeOver(s, "restore", "restore") }, want: "gxKE", warns: true},
		"own value": {want: "hK", replace: func(s *succession) string {
			s.recent.mustRun(set + "Kh")
			return restore(s, "ops")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, false /* isEncrypted */, func(s *succession) {
				s.old.mustRun(set + "KEA")
				s.recent.mustRun(limited)
				if printed := c.replace(s); c.warns {
					expectAll(s.t, printed, warning)
				} else {
					expectNone(s.t, printed, warning)
				}
				s.recent.expect("settings", exitOK, " "+c.want+" ")
			})
		})
	}
}
