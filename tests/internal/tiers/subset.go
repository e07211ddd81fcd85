package tiers

import (
	"slices"
	"strings"
	"time"
)

// Tests returns the names of the job's tests.
func (j Job) Tests() (names []string) {
	for _, t := range j.tests {
		names = append(names, t.name)
	}
	return names
}

// Examples returns the job's examples, with one job for each package.
func (j Job) Examples() []Job {
	return j.byPackage(slices.DeleteFunc(slices.Clone(j.tests), func(t *test) bool { return !strings.HasPrefix(t.name, "Example") }))
}

// Shares divides the tests among as many jobs as the row's -split says. They are meant to run at the same time.
func (j Job) Shares() (shares []Job) {
	if j.split < 2 {
		return []Job{j}
	}
	// -run cannot tell packages apart, so tests of the same name stay together.
	shareOf, tests := make(map[string]int), make([][]*test, j.split)
	for _, t := range j.tests {
		i, ok := shareOf[t.name]
		if !ok {
			i = len(shareOf) % j.split
			shareOf[t.name] = i
		}
		tests[i] = append(tests[i], t)
	}
	for _, share := range tests[:min(j.split, len(shareOf))] {
		shares = append(shares, j.only(share))
	}
	return shares
}

// narrow returns the wanted tests of all rows, with one job for each row and package.
func (p *Plan) narrow(isWanted func(Job, *test) bool) (jobs []Job) {
	for _, job := range p.Jobs {
		wanted := slices.DeleteFunc(slices.Clone(job.tests), func(t *test) bool { return !isWanted(job, t) })
		jobs = append(jobs, job.byPackage(wanted)...)
	}
	return jobs
}

// byPackage returns some of the job's tests, with one job for each package.
func (j Job) byPackage(tests []*test) (jobs []Job) {
	for _, p := range packagesOf(tests) {
		jobs = append(jobs, j.only(slices.DeleteFunc(slices.Clone(tests), func(t *test) bool { return t.pkg != p })))
	}
	return jobs
}

// only returns a job that runs some of this job's tests. There must be at least one, and all must be in one module.
func (j Job) only(tests []*test) Job {
	subset := Job{Run: j.Run, ModuleDir: tests[0].pkg.moduleDir, tests: tests}
	subset.Estimate = j.Estimate * time.Duration(len(tests)) / time.Duration(len(j.tests))
	for _, p := range packagesOf(tests) {
		subset.Packages = append(subset.Packages, p.pathInModule())
	}
	// The last -run counts.
	subset.Args = slices.Concat(j.Args, []string{"-run", anyOf(subset.Tests())})
	return subset
}

// packagesOf returns the packages of the tests, in the order in which they first appear.
func packagesOf(tests []*test) (packages []*pkg) {
	for _, t := range tests {
		if !slices.Contains(packages, t.pkg) {
			packages = append(packages, t.pkg)
		}
	}
	return packages
}

// anyOf returns a pattern that matches exactly these names.
func anyOf(names []string) string { return "^(" + strings.Join(names, "|") + ")$" }
