package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// addCheckFlag adds a flag to status with which it prints only problems.
func addCheckFlag(g *globals, status *cobra.Command) {
	check := status.Flags().Bool("check", false, "for scripts: print only problems, and exit with 1 if there are any")
	wait := status.Flags().Duration("wait", 0, "with --check, wait up to this long until there are no problems")
	show := status.RunE
	status.RunE = func(c *cobra.Command, args []string) error {
		if *wait < 0 || *wait > 0 && !*check {
			return usagef("--wait %v: want a positive duration, together with --check", *wait)
		}
		if !*check {
			return show(c, args)
		}
		found, err := checkStatus(c.Context(), g)
		for end := time.Now().Add(*wait); (err != nil || !found.OK) && !isUninitialised(err) && !isDenied(err) && time.Now().Before(end) && c.Context().Err() == nil; {
			select {
			case <-time.After(min(statusCheckPause, time.Until(end))):
				found, err = checkStatus(c.Context(), g)
			case <-c.Context().Done():
			}
		}
		if err != nil {
			return err
		}
		if err := printCheck(c.OutOrStdout(), g.output, found); err != nil {
			return err
		}
		if !found.OK {
			return errSilent
		}
		return nil
	}
}

// statusCheckPause is the time between two checks of status --check --wait.
const statusCheckPause = 500 * time.Millisecond

// isUninitialised reports whether a node said that there is no cluster yet. Only init changes that.
func isUninitialised(err error) bool {
	return err != nil && report.AdvisesInit(err.Error())
}

func checkStatus(ctx context.Context, g *globals) (found statusCheckJSON, err error) {
	s, err := getStatus(ctx, g, false)
	if err != nil {
		return found, err
	}
	found = statusCheckJSON{Problems: report.Problems(s), Warnings: report.Each(s.Warnings, plainText)}
	for _, what := range s.WaitingFor {
		if report.IsForMoreNodes(s, what) {
			found.Warnings = append(found.Warnings, "waiting for "+what)
		}
	}
	if v := report.SurvivalOf(s); v.ZoneWarning(s) != "" && !v.ZonesFail(s) {
		found.Warnings = append(found.Warnings, plainText(v.ZoneWarning(s)))
	}
	found.OK = len(found.Problems) == 0
	return found, nil
}

// statusCheckJSON is the result of status --check. Warnings do not affect OK.
type statusCheckJSON struct {
	OK       bool     `json:"ok"`
	Problems []string `json:"problems"`
	Warnings []string `json:"warnings"`
}

func printCheck(out io.Writer, format string, found statusCheckJSON) error {
	if format == "json" {
		return writeJSON(out, found)
	}
	for _, problem := range found.Problems {
		if _, err := fmt.Fprintln(out, problem); err != nil {
			return err
		}
	}
	for _, warning := range found.Warnings {
		if _, err := fmt.Fprintf(out, "warning: %s\n", warning); err != nil {
			return err
		}
	}
	return nil
}
