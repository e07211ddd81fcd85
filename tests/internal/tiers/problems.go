package tiers

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// partMinutesMax limits the rows of one part of make ci. It leaves 5 of a part's 30 minutes to the compiler.
const partMinutesMax = 25

// Problems returns a sentence for each test that no tier runs, each row that names something that does not exist, and
// each part of make ci that is too long. It ignores the tests in the folders nestedDirs, which other tests run.
func (p *Plan) Problems(nestedDirs ...string) (problems []string) {
	problems = slices.Clone(p.steadyProblems)
	runners, minutes := make(map[*test][]Run), make(map[string]int)
	for _, job := range p.Jobs {
		problems = append(problems, job.problems(p.tests)...)
		if job.IsPartOfCI() {
			minutes[job.Tier] += job.Minutes
		}
		for _, t := range job.tests {
			if job.Tier != none {
				runners[t] = append(runners[t], job.Run)
			}
		}
	}
	for _, part := range slices.Sorted(maps.Keys(minutes)) {
		if minutes[part] > partMinutesMax {
			problems = append(problems, fmt.Sprintf("part %s takes %d minutes, want at most %d", part, minutes[part], partMinutesMax))
		}
	}
	switches := make(map[*pkg]map[*declaration][]string)
	for _, t := range p.tests {
		if slices.Contains(nestedDirs, t.pkg.dir) {
			continue
		}
		if switches[t.pkg] == nil {
			switches[t.pkg] = t.pkg.switches()
		}
		flags := switches[t.pkg][t.declaration]
		switch {
		case len(runners[t]) == 0:
			problems = append(problems, fmt.Sprintf("no tier runs %s of %s", t.name, t.pkg.dir))
		case !slices.ContainsFunc(runners[t], func(r Run) bool { return r.setsAll(flags) }):
			problems = append(problems, fmt.Sprintf("no tier runs %s of %s with %s, so it is skipped", t.name, t.pkg.dir, strings.Join(flags, " and ")))
		}
	}
	return problems
}

// setsAll reports whether the row's small size sets these flags.
func (r Run) setsAll(flags []string) bool {
	args := slices.Concat(r.Args, r.Small)
	return !slices.ContainsFunc(flags, func(flag string) bool { return !hasFlag(args, flag) })
}

// alternatives matches a pattern that is a list, such as ^Test(A|B)$.
var alternatives = regexp.MustCompile(`^(\^\w*)\(([^()]+)\)(\$?)$`)

// problems reports the parts of a row that select nothing. They are usually left from a test that was renamed or moved.
func (j Job) problems(tests []*test) (problems []string) {
	if j.Kind == Shell {
		return nil
	}
	if len(j.tests) == 0 {
		return []string{fmt.Sprintf("the row %s runs no test", j.Name)}
	}
	for _, t := range j.intruders {
		problems = append(problems, fmt.Sprintf("the row %s cannot leave out %s of %s, which starts whole nodes, because it runs another test of that name", j.Name, t.name, t.pkg.dir))
	}
	for _, pattern := range j.packages {
		if !slices.ContainsFunc(j.tests, func(t *test) bool { return t.pkg.matches(pattern) }) {
			problems = append(problems, fmt.Sprintf("the row %s runs no test of %s", j.Name, pattern))
		}
	}
	for _, name := range unusedAlternatives(j.run, j.tests) {
		problems = append(problems, fmt.Sprintf("the row %s runs no test that matches %s", j.Name, name))
	}
	for _, name := range unusedAlternatives(j.skip, j.candidates(tests)) {
		problems = append(problems, fmt.Sprintf("the row %s skips no test that matches %s", j.Name, name))
	}
	return problems
}

// unusedAlternatives returns the alternatives of a pattern that match none of the tests.
func unusedAlternatives(pattern *regexp.Regexp, tests []*test) (unused []string) {
	if pattern == nil {
		return nil
	}
	list := alternatives.FindStringSubmatch(pattern.String())
	if list == nil {
		return nil
	}
	for name := range strings.SplitSeq(list[2], "|") {
		single, err := regexp.Compile(list[1] + name + list[3])
		if err != nil || !slices.ContainsFunc(tests, func(t *test) bool { return single.MatchString(t.name) }) {
			unused = append(unused, list[1]+name+list[3])
		}
	}
	return unused
}
