package logstore

// SpareRoom tells the store whether the disk is nearly full. If it is, the store
// deletes the files that it keeps for reuse before SpareRoom returns.
func (s *Store) SpareRoom(full bool) error {
	return s.change(func(*turn) error {
		s.files.freeMax = freeMax
		if full {
			s.files.freeMax = freeMaxFull
		}
		// The writer deletes the surplus files at the end of this turn.
		return nil
	})
}
