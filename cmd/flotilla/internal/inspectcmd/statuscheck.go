package inspectcmd

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// addCheckFlag adds --check and --wait to flotilla status.
func addCheckFlag(g *cli.Globals, status *cobra.Command) {
	check := status.Flags().Bool("check", false, "for scripts: print only problems, and exit with 1 if there are any")
	wait := status.Flags().Duration("wait", 0, "with --check, wait up to this long until there are no problems")
	showStatus := status.RunE
	status.RunE = func(c *cobra.Command, args []string) error {
		lacksCheck := *wait > 0 && !*check
		if *wait < 0 || lacksCheck {
			return cli.Usagef("--wait %v: want a positive duration, together with --check", *wait)
		}
		if !*check {
			return showStatus(c, args)
		}
		var result StatusCheckJSON
		err := cli.AwaitStatus(c, g, *wait, func(s *flotillav1.ClusterStatus) ([]string, error) {
			h := report.Judge(s, time.Now())
			result = StatusCheckJSON{OK: h.Level != report.Problem, Problems: h.Texts(report.Problem), Warnings: h.Texts(report.Warning), Concerns: h.Concerns}
			return result.Problems, nil
		})
		if err != nil {
			return err
		}
		if err := printCheck(c.OutOrStdout(), g.Output, result); err != nil {
			return err
		}
		if !result.OK {
			return cli.ErrSilent
		}
		return nil
	}
}

// StatusCheckJSON is the result of status --check. Warnings do not affect OK.
type StatusCheckJSON struct {
	OK       bool     `json:"ok"`
	Problems []string `json:"problems"`
	Warnings []string `json:"warnings"`
	// Concerns has the problems and warnings with their kinds.
	Concerns []report.Concern `json:"concerns"`
}

func printCheck(out io.Writer, format string, result StatusCheckJSON) error {
	if format == "json" {
		return cli.WriteJSON(out, result)
	}
	return PrintProblems(out, result.Problems, result.Warnings)
}

func PrintProblems(out io.Writer, problems, warnings []string) error {
	for _, problem := range problems {
		if _, err := fmt.Fprintln(out, report.Printable(problem)); err != nil {
			return err
		}
	}
	for _, warning := range warnings {
		if _, err := fmt.Fprintf(out, "warning: %s\n", report.Printable(warning)); err != nil {
			return err
		}
	}
	return nil
}
