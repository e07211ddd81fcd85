package tiers

import (
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"
)

// tablePath is relative to the repository's root.
const tablePath = "tests/runs.tsv"

// Plan is the table, applied to the tests of a repository.
type Plan struct {
	// Jobs has one entry for each row, in the table's order.
	Jobs  []Job
	tests []*test
	// steadyProblems describes the lines of steady.txt that have no effect.
	steadyProblems []string
}

// Job is a row together with the tests that it runs.
type Job struct {
	Run
	// ModuleDir is the folder in which go test must run.
	ModuleDir string
	// Packages lists the packages that have tests to run, relative to ModuleDir and in the order of the row's patterns.
	Packages []string
	// Skip is a pattern for -skip. It leaves out the tests of Packages that the row does not run, and may be "". It
	// cannot tell packages apart, so a test runs a second time if its name is also that of a test of this row.
	Skip string
	// Estimate is roughly how long the small size takes.
	Estimate time.Duration

	tests []*test
	// intruders lists the tests that the row must not run, but that Skip cannot leave out.
	intruders []*test
}

// Load reads the table and the tests of the repository at root.
func Load(root fs.FS) (*Plan, error) {
	text, err := fs.ReadFile(root, tablePath)
	if err != nil {
		return nil, err
	}
	runs, err := parseTable(string(text))
	if err != nil {
		return nil, err
	}
	tests, err := findTests(root, ".", ".")
	if err != nil {
		return nil, err
	}
	plan, taken := &Plan{tests: tests}, make(map[*test]bool)
	if plan.steadyProblems, err = markSteady(root, tests); err != nil {
		return nil, err
	}
	for _, r := range runs {
		job, err := newJob(r, tests, taken)
		if err != nil {
			return nil, err
		}
		for _, t := range job.tests {
			taken[t] = taken[t] || r.takesTests()
		}
		plan.Jobs = append(plan.Jobs, job)
	}
	return plan, nil
}

// takesTests reports whether the row keeps its tests from later rows.
func (r Run) takesTests() bool { return r.Kind != Repeat && r.Tier != none }

func newJob(r Run, tests []*test, taken map[*test]bool) (Job, error) {
	job := Job{Run: r, Estimate: time.Duration(r.Minutes) * time.Minute}
	var others []*test
	for _, t := range r.candidates(tests) {
		isSkipped := r.skip != nil && r.skip.MatchString(t.name)
		isTaken := r.takesTests() && taken[t]
		if isSkipped || isTaken || r.refuses(t) {
			others = append(others, t)
		} else {
			job.tests = append(job.tests, t)
		}
	}
	ownPackages, ownNames := make(map[*pkg]bool), make(map[string]bool)
	for _, t := range job.tests {
		ownNames[t.name] = true
		if ownPackages[t.pkg] {
			continue
		}
		ownPackages[t.pkg] = true
		if job.ModuleDir != "" && job.ModuleDir != t.pkg.moduleDir {
			return job, fmt.Errorf("%s: %s names packages of several modules", tablePath, r.Name)
		}
		job.ModuleDir = t.pkg.moduleDir
		job.Packages = append(job.Packages, t.pkg.pathInModule())
	}
	var skipped []string
	for _, t := range others {
		switch {
		case !ownPackages[t.pkg]:
		case !ownNames[t.name]:
			skipped = append(skipped, t.name)
		case r.refuses(t):
			job.intruders = append(job.intruders, t)
		}
	}
	if len(skipped) > 0 {
		job.Skip = anyOf(skipped)
	}
	return job, nil
}

// candidates returns the tests that match the row's packages, tags and -run, in the order of its packages.
func (r Run) candidates(tests []*test) (found []*test) {
	for i, pattern := range r.packages {
		for _, t := range tests {
			if t.pkg.matches(pattern) && !slices.ContainsFunc(r.packages[:i], t.pkg.matches) && r.accepts(t) {
				found = append(found, t)
			}
		}
	}
	return found
}

func (r Run) accepts(t *test) bool {
	if r.IsRace() && !t.pkg.isConcurrent {
		return false
	}
	if r.run != nil && !r.run.MatchString(t.name) {
		return false
	}
	return t.isForLinux && t.isBuiltBy(r)
}

func (p *pkg) pathInModule() string {
	if p.dir == p.moduleDir {
		return "."
	}
	return "./" + strings.TrimPrefix(p.dir, p.moduleDir+"/")
}
