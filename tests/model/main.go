package main

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// allRuns has the small runs first, so that a broken rule is found early.
const allRuns = "12,23 12,12 12,12+read 12,12+stale 12,23+read 12,23+stale 12,23+move 12,12+stale+move 12,23+stale+move " +
	"12,23+fail 12,12+fail 12,12+fail+move 123,12+fail 13,123 123,12 123,12+wait 123,123 123,123+wait 123,12+move 123,12+read 123,12+stale 123,123+move"

func main() {
	without := flag.String("without", rules[noRule].name, `break this `+"`rule`"+`; "each" breaks one after another`)
	only := flag.String("only", "", "check only this `property`")
	runs := flag.String("run", allRuns, "the `runs`, such as 12,123+read, with spaces between them")
	flag.Parse()
	holds, err := checkRules(*without, *only, strings.Fields(*runs))
	switch {
	case err != nil:
		fmt.Fprintln(os.Stderr, "model:", err)
		os.Exit(2)
	case !holds && *without != "each":
		os.Exit(1)
	}
}

// checkRules makes the runs without the named rule, or without each in turn. It reports whether the properties hold.
func checkRules(without, only string, runs []string) (holds bool, err error) {
	wanted := slices.IndexFunc(properties[:], func(p struct{ name, violation string }) bool { return p.name == only })
	if wanted < 0 {
		return false, fmt.Errorf("no property is called %q", only)
	}
	var models []model
	for _, run := range runs {
		m, err := parseRun(run)
		if err != nil {
			return false, err
		}
		models = append(models, m)
	}
	isKnown := false
	for broken := range rule(len(rules)) {
		if rules[broken].name == without || (without == "each" && broken != noRule) {
			isKnown = true
			holds = explore(models, broken, property(wanted))
		}
	}
	if !isKnown {
		return false, fmt.Errorf("no rule is called %q", without)
	}
	return holds, nil
}

// explore makes runs until one violates a property. It reports whether none has.
func explore(models []model, broken rule, only property) bool {
	fmt.Printf("%s: %s\n", rules[broken].name, rules[broken].without)
	for _, m := range models {
		m.broken = broken
		start := time.Now()
		r := m.search(only)
		fmt.Printf("  %-18s %9d states %5.1f s\n", m.name, r.states, time.Since(start).Seconds())
		if r.violated != noProperty {
			fmt.Println(r)
			return false
		}
	}
	return true
}

// parseRun returns the model for a run such as "12,123+read".
func parseRun(run string) (model, error) {
	m := model{name: run}
	words := strings.Split(run, "+")
	first, second, _ := strings.Cut(words[0], ",")
	for t, set := range [2]string{first, second} {
		if !slices.Contains([]string{"12", "13", "23", "123"}, set) {
			return m, fmt.Errorf("run %s: want two sets of shards, each 12, 13, 23 or 123", run)
		}
		for _, k := range set {
			m.touches[t] |= 1 << (k - '1')
		}
	}
	for _, suffix := range words[1:] {
		switch suffix {
		case "read":
			m.reads = true
		case "stale":
			m.reads, m.fetchesStale = true, true
		case "move":
			m.moves = true
		case "fail":
			m.mayFail = true
		case "wait":
			m.waitsInParallel = true
		default:
			return m, fmt.Errorf("run %s: want +read, +stale, +move, +fail or +wait", run)
		}
	}
	return m, nil
}
