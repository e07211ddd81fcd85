package main

import "testing"

func search(t *testing.T, run string, broken rule, only property) result {
	t.Helper()
	m, err := parseRun(run)
	if err != nil {
		t.Fatal(err)
	}
	m.broken = broken
	return m.search(only)
}

func TestThePropertiesHoldInSmallRuns(t *testing.T) {
	for _, run := range []string{"12,23", "12,12", "12,12+wait", "12,12+stale", "12,12+fail", "12,23+fail"} {
		if r := search(t, run, noRule, noProperty); r.violated != noProperty {
			t.Errorf("go run ./tests/model -run %s\n%v", run, r)
		}
	}
}

// The search ends at the first violation, so even a large run is quick if a rule is broken.
func TestEachRuleIsNeeded(t *testing.T) {
	isTested := map[rule]bool{noRule: true}
	for _, c := range []struct {
		broken   rule
		run      string
		violated property
	}{
		{answerCounts, "12,23", once},
		{newNumbers, "12,23", atomic},
		{recordClose, "12,23", atomic},
		{keepClose, "12,23", atomic},
		{refuseLate, "12,23", atomic},
		{homeDecides, "12,23", atomic},
		{closeUnknown, "12,23", released},
		{participantsAsk, "12,23", released},
		{participantsAsk, "123,12+wait", released},
		{waitForAll, "12,23", atomic},
		{ascending, "123,12", released},
		{routerGivesUp, "123,12+wait", released},
		{routerGivesUp, "123,123+wait", released},
		{writesQueue, "12,23", order},
		{keepPlace, "12,23", order},
		{writesWait, "12,23", atomic},
		{readsWait, "12,12+read", together},
		{readsWait, "12,12+stale", together},
		{readAgain, "12,12+read", together},
		{readAgain, "12,12+stale", together},
		{countAbsent, "12,12+read", together},
		{ownerChecks, "12,12+stale+move", together},
		{drain, "12,23+move", atomic},
		{heedVetoes, "12,13+fail", atomic},
		{closeUndone, "13,23+fail", atomic},
		{carryDecisions, "12,23+move", atomic},
	} {
		isTested[c.broken] = true
		r := search(t, c.run, c.broken, c.violated)
		if r.violated != c.violated {
			t.Errorf("without %s, run %s does not violate %s", rules[c.broken].name, c.run, properties[c.violated].name)
		}
	}
	for r := range rule(len(rules)) {
		if !isTested[r] {
			t.Errorf("no run breaks the rule %s", rules[r].name)
		}
	}
}

func TestBadArgumentsAreRefused(t *testing.T) {
	for _, c := range [][3]string{{"none", "", "12"}, {"none", "", "14,23"}, {"none", "", "12,23+x"}, {"x", "", "12,23"}, {"none", "x", "12,23"}} {
		if _, err := checkRules(c[0], c[1], c[2:]); err == nil {
			t.Errorf("%q is accepted", c)
		}
	}
}
