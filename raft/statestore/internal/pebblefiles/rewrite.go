package pebblefiles

import (
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// Pebble keeps large values in blob files, and rewrites such a file to free the space of dead values. It panics if a rewrite
// meets a corrupt block. So this file checks each rewrite before it begins, and refuses one that might fail.

var (
	errRewriteRefused = errors.New("the blob file cannot be rewritten now")
	errCutTable       = errors.New("a range was cut out of a table that refers to it")
	errMayNeedDamage  = errors.New("it has a damaged block that may have been needed when the rewrite was chosen")
)

// listenForRewrites adds the events of rewrites to a listener. Pebble does not pass their errors to BackgroundError.
func (f *Files) listenForRewrites(l *pebble.EventListener, onFailure func()) {
	l.BlobFileRewriteBegin = func(info pebble.BlobFileRewriteInfo) { f.rewritingFile.Store(uint64(info.Input.DiskFileNum)) }
	l.BlobFileRewriteEnd = func(info pebble.BlobFileRewriteInfo) {
		f.rewritingFile.Store(0)
		if info.Err == nil || errors.Is(info.Err, pebble.ErrCancelledCompaction) {
			return
		}
		onFailure()
		if !errors.Is(info.Err, errRewriteRefused) {
			l.BackgroundError(info.Err)
		}
	}
}

// checkRewrite reads in advance the blocks that the next rewrite needs, because Pebble
// cannot abort a rewrite midway.
func (f *Files) checkRewrite() error {
	release, err := f.life.KeepOpen()
	if err != nil {
		return err
	}
	defer release()
	return f.WithTables(span.All(), func(tables []pebble.SSTableInfo) error {
		blobFile, isLive := f.liveBlob(f.rewritingFile.Load())
		if !isLive {
			return pebble.ErrCancelledCompaction
		}
		blockIDs, err := f.neededBlocks(blobFile, blobFile.usersAmong(tables))
		if err != nil {
			return err
		}
		if f.damage.KnownDamage(blobFile.Number).Exists() {
			return ErrKnownDamage
		}
		err = f.checkBlocks(blobFile, blockIDs)
		if IsDamage(err) {
			f.reportDamage(blobFile.Number, f.BlobPath(blobFile.Number), err)
		}
		return err
	})
}

// neededBlocks returns the blocks of a blob file that the given tables need.
func (f *Files) neededBlocks(blobFile Blob, tables []pebble.SSTableInfo) (blockIDs []blob.BlockID, err error) {
	for _, t := range tables {
		if t.Virtual {
			return nil, errCutTable
		}
		err := f.ReadTable(t, func(reader Reader) error {
			return readValueList(reader.Reader, func(list *colblk.ReferenceLivenessBlockDecoder) {
				for _, values := range sstable.DecodeBlobRefLivenessEncoding(list.LivenessAtReference(blobFile.referenceIn(t))) {
					blockIDs = append(blockIDs, values.BlockID)
				}
			})
		})
		if IsDamage(err) {
			f.reportDamage(FileNumber(t), f.TablePath(FileNumber(t)), err)
		}
		if err != nil {
			return nil, err
		}
	}
	return blockIDs, nil
}

// readValueList calls visit with a table file's list of separated values, if it has one.
func readValueList(reader *sstable.Reader, visit func(*colblk.ReferenceLivenessBlockDecoder)) error {
	if !reader.Attributes.Has(sstable.AttributeBlobValues) {
		return nil
	}
	content, err := reader.ReadBlobRefIndexBlock(context.Background(), block.NoReadEnv)
	if err != nil {
		return err
	}
	defer content.Release()
	var list colblk.ReferenceLivenessBlockDecoder
	list.Init(content.BlockData())
	visit(&list)
	return nil
}

// checkBlocks returns an error unless the rewrite can read all blocks that it may need. The argument needed has those
// that tables refer to now.
//
// A rewrite copies the blocks that were needed when Pebble scheduled it. Those may include a damaged block that a repair has
// since made unnecessary. So if only unneeded blocks are damaged, the first attempt is refused. The second is safe, because
// it is scheduled later, and an unneeded block never becomes needed again.
func (f *Files) checkBlocks(blobFile Blob, needed []blob.BlockID) error {
	reader, err := f.OpenBlob(blobFile.Number, func(file vfs.File) vfs.File { return file })
	if err != nil {
		return err
	}
	defer reader.Close()
	if err := reader.CheckAll(); !IsDamage(err) {
		return err
	}
	for _, id := range needed {
		if err := reader.checkBlock(id); err != nil {
			return err
		}
	}
	if f.fileWithUnneededDamage.Swap(blobFile.Number) != blobFile.Number {
		return errMayNeedDamage
	}
	return nil
}
