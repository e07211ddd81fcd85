package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

func newBackupVerifyCommand() *cobra.Command {
	var (
		location locationFlags
		point    restorePoint
		all      bool
		g        = new(globals)
	)
	command := &cobra.Command{
		Use:   "verify LOCATION",
		Short: "Check that a backup can be restored",
		Long: `Read a whole backup, rebuild the cluster's data, and count its keys. Everything that
"flotilla backup restore" does is done, except that no cluster gets the keys.

With --all, read all files of all backups and archives at the location instead, and
name those that are missing or damaged, and the backups that need them. Each file is
read once.`,
		Example: `  flotilla backup verify /mnt/backups
  flotilla backup verify /mnt/backups --at 2026-12-20T14:03:07Z
  flotilla backup verify /mnt/backups --all`,
		Args: checkArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if all && (point.name != "" || point.timeText != "") {
				return usagef("--all cannot be used with --backup or --at")
			}
			repo, err := location.open(c.Context(), args[0])
			if err != nil {
				return err
			}
			defer repo.Close()
			if all {
				return verifyFiles(c, repo, g.output == "json")
			}
			name, p, err := point.find(c.Context(), repo, c.ErrOrStderr())
			if err != nil {
				return err
			}
			return point.rebuild(c.Context(), repo, name, p, c.ErrOrStderr(), func(b *backup.RebuiltCluster) error {
				countStage := beginStage(c.ErrOrStderr(), "counted")
				defer countStage.end()
				contents, err := b.CountContents(c.Context(), countStage.progress)
				countStage.end()
				switch {
				case err != nil:
					return err
				case g.output == "json":
					return writeJSON(c.OutOrStdout(), contentsJSON{ID: b.Name, At: backup.TimeText(p.Cut), Keys: contents.Keys, Bytes: contents.Bytes})
				}
				fmt.Fprintf(c.OutOrStdout(), "backup %s is complete: %d keys, %s\n", b.Name, contents.Keys, bytesize.Text(contents.Bytes))
				return nil
			})
		},
	}
	location.addFlags(command)
	point.addFlags(command)
	g.addOutputFlag(command)
	command.Flags().BoolVar(&all, "all", false, "check the files of all backups and archives")
	return command
}

// contentsJSON summarizes the contents of a backup.
type contentsJSON struct {
	ID    string `json:"id"`
	At    string `json:"at"`
	Keys  int64  `json:"keys"` // -1 if unknown
	Bytes int64  `json:"bytes"`
}

// verifiedJSON is the result of --all.
type verifiedJSON struct {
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
	result := verifiedJSON{Records: len(names), Damaged: []damagedJSON{}}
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
		err = writeJSON(c.OutOrStdout(), result)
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
