module horae/launcher

go 1.27
