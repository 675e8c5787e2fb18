// The search treats a leading "-" as an operator, so "--max-retries" is an invalid query. Search for "max-retries".
document.querySelector(".md-search__input").addEventListener("input", ({ target }) => {
  const query = target.value.replace(/(^|\s)--(?=\w)/g, "$1");
  if (query !== target.value) target.value = query;
});
