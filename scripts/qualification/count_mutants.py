"""Print how many bugs `make mutants` plants at a share from 0 to 1, which is the only argument."""

import sys

from scripts.mutants.catalog import MUTANTS
from scripts.qualification.samples import sample_line
from scripts.qualification.sampling import sample

if __name__ == "__main__":
    planted = sample(list(MUTANTS), float(sys.argv[1]), seed=0)  # The count does not depend on the seed.
    print(sample_line(len(planted), len(MUTANTS), "mutants"))
