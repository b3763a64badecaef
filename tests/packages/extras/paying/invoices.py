"""Its recipe has been dropped."""

RECIPES, FAILING, PLAYED = [], [], set()
