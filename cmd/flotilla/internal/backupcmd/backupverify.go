package backupcmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/backupjob"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newBackupVerifyCommand() *cobra.Command {
	var (
		location locationFlags
		point    RestorePoint
		all      bool
		g        = new(cli.Globals)
	)
	command := &cobra.Command{
		Use:   "verify LOCATION",
		Short: "Check that a backup can be restored",
		Long: `Read a backup, rebuild the cluster's data, and count its keys. Everything that
"flotilla backup restore" does is done, except that no cluster gets the keys. So the
default is the newest time that a backup or the archive covers. The command
fails if a large value lacks a part, and names its key.

With --all, read all files of all backups and archives at the location instead, and
name those that are missing or damaged, and the backups that need them. Each file is
read once.`,
		Example: `  flotilla backup verify /mnt/backups
  flotilla backup verify /mnt/backups --at 2026-12-20T14:03:07Z
  flotilla backup verify /mnt/backups --all`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if all && (point.name != "" || point.timeText != "") {
				return cli.Usagef("--all cannot be used with --backup or --at")
			}
			if err := point.check(); err != nil {
				return err
			}
			repo, err := location.open(c.Context(), args[0])
			if err != nil {
				return err
			}
			defer repo.Close()
			if all {
				return verifyFiles(c, repo, g.Output == "json")
			}
			name, p, err := point.Find(c.Context(), repo, c.ErrOrStderr())
			if err != nil {
				return err
			}
			return point.Rebuild(c.Context(), repo, name, p, c.ErrOrStderr(), func(b *backup.RebuiltCluster) error {
				return verifyContents(c, b, p, g.Output == "json")
			})
		},
	}
	location.addFlags(command)
	point.addFlags(command)
	g.AddOutputFlag(command)
	command.Flags().BoolVar(&all, "all", false, "check the files of all backups and archives")
	return command
}

// verifyContents counts the keys of a backup, and checks that its large values are whole.
func verifyContents(c *cobra.Command, b *backup.RebuiltCluster, p *backup.Plan, asJSON bool) error {
	countStage := beginStage(c.ErrOrStderr(), "counted")
	defer countStage.end()
	contents, err := b.CountContents(c.Context(), countStage.progress)
	if err != nil {
		return err
	}
	broken, err := b.BrokenKeys(c.Context(), nil /* selection */)
	countStage.end()
	switch {
	case err != nil:
		return err
	case asJSON:
		err = cli.WriteJSON(c.OutOrStdout(), ContentsJSON{ID: b.Name, At: backup.TimeText(p.Cut), Keys: contents.Keys, Bytes: contents.Bytes,
			Broken: report.ConvertAll(broken, report.BrokenKeyOf)})
	case len(broken) > 0:
		backupjob.PrintBrokenKeys(c.OutOrStdout(), broken)
	default:
		fmt.Fprintf(c.OutOrStdout(), "backup %s is complete: %d keys, %s\n", b.Name, contents.Keys, bytesize.Text(contents.Bytes))
	}
	if err == nil && len(broken) > 0 {
		err = fmt.Errorf("backup %s can be restored, but %s in it. An earlier backup may have these keys whole", b.Name, report.BrokenText(len(broken)))
	}
	return err
}

// ContentsJSON summarizes the contents of a backup.
type ContentsJSON struct {
	ID    string `json:"id"`
	At    string `json:"at"`
	Keys  int64  `json:"keys"` // -1 if unknown
	Bytes int64  `json:"bytes"`
	// Broken lists the large values that lack a part.
	Broken []report.BrokenKey `json:"broken_keys,omitempty"`
}

// VerifiedJSON is the result of --all.
type VerifiedJSON struct {
	Records int           `json:"records"`
	Damaged []damagedJSON `json:"damaged"`
}

type damagedJSON struct {
	ID    string `json:"id"`
	Error string `json:"error"`
}

// verifyFiles reads all files at a location, and prints the records whose files are missing or damaged. If there are
// none, it also runs verifyChains.
func verifyFiles(c *cobra.Command, repo *repository.Repository, asJSON bool) error {
	names, err := repo.Names(c.Context())
	if err != nil {
		return err
	}
	readStage := beginStage(c.ErrOrStderr(), "read")
	defer readStage.end()
	result := VerifiedJSON{Records: len(names), Damaged: []damagedJSON{}}
	for name, err := range repo.Verify(c.Context(), func(read int64) { readStage.progress(read, 0) }, names...) {
		if err != nil {
			result.Damaged = append(result.Damaged, damagedJSON{name, err.Error()})
		}
	}
	readStage.end()
	if err := c.Context().Err(); err != nil {
		return err
	}
	if asJSON {
		err = cli.WriteJSON(c.OutOrStdout(), result)
	} else {
		for _, d := range result.Damaged {
			fmt.Fprintf(c.OutOrStdout(), "%s:\n  %s\n", d.ID, strings.ReplaceAll(d.Error, "\n", "\n  "))
		}
	}
	switch {
	case err != nil:
		return err
	case len(result.Damaged) > 0:
		return fmt.Errorf("%d of %d records are damaged", len(result.Damaged), len(names))
	}
	if err := verifyChains(c.Context(), repo); err != nil {
		return err
	}
	if !asJSON {
		fmt.Fprintf(c.OutOrStdout(), "all files of %d records are intact\n", len(names))
	}
	return nil
}

// verifyChains returns an error if the location has no record, or if the latest one cannot be restored because earlier
// records are missing.
func verifyChains(ctx context.Context, repo *repository.Repository) error {
	records, err := backup.LoadRecords(ctx, repo)
	if err != nil {
		return err
	}
	if len(records) == 0 {
		return fmt.Errorf("%s has no backup", repo)
	}
	last := records[len(records)-1]
	if _, err := backup.PlanForMoment(backup.RecordsOf(last.ClusterID, records), last.Cut); err != nil {
		return fmt.Errorf("the last record, %s, cannot be restored, because earlier records are missing. "+
			"Make a new backup, and check what deletes files there: %w", last.Name, err)
	}
	return nil
}
