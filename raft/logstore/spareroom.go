package logstore

// SpareRoom makes the store save disk space while the argument full is true,
// which means that the disk is nearly full. The store then keeps only one free
// file for reuse, and deletes the others before SpareRoom returns.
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
