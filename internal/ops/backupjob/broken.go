package backupjob

import (
	"fmt"
	"io"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// PrintBrokenKeys prints a line for each stored name of a large value that lacks a part.
func PrintBrokenKeys(out io.Writer, names [][]byte) {
	for _, name := range names {
		fmt.Fprintln(out, report.BrokenKeyOf(name))
	}
}
